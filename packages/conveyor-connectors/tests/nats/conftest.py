import uuid

import pytest
from harness.servers.nats import nats_server


@pytest.fixture(scope="module")
def nats():
    with nats_server() as server:
        yield server


@pytest.fixture
def name():
    return f"s{uuid.uuid4().hex[:12]}"
