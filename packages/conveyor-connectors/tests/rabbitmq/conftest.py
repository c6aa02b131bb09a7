import secrets

import pytest
from harness.servers.mosquitto import mosquitto
from harness.servers.rabbitmq import rabbitmq

from conveyor_connectors.testing import Sidecar


@pytest.fixture(scope="session")
def rabbit():
    with rabbitmq(message_bytes_max=1 << 20) as server:
        yield server


@pytest.fixture
def broker():
    with mosquitto() as server:
        yield server


@pytest.fixture
def sidecar(tmp_path):
    with Sidecar(tmp_path) as running:
        yield running


@pytest.fixture
def queue():
    return f"queue-{secrets.token_hex(4)}"
