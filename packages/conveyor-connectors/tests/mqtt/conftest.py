import pytest
from harness.servers.mosquitto import mosquitto


@pytest.fixture
def broker():
    with mosquitto() as server:
        yield server
