import uuid

import pytest
from harness.servers.nats import nats_server
from harness.servers.redis import redis_server

from conveyor_connectors.testing import Sidecar


@pytest.fixture(scope="module")
def nats():
    with nats_server() as server:
        yield server


@pytest.fixture(scope="module")
def redis():
    with redis_server() as server:
        yield server


@pytest.fixture
def name():
    return f"s{uuid.uuid4().hex[:12]}"


@pytest.fixture
def sidecar(tmp_path):
    with Sidecar(tmp_path) as running:
        yield running
