import secrets

import pytest
from harness.servers.rabbitmq import rabbitmq


@pytest.fixture(scope="session")
def rabbit():
    with rabbitmq(message_bytes_max=1 << 20) as server:
        yield server


@pytest.fixture
def queue():
    return f"queue-{secrets.token_hex(4)}"
