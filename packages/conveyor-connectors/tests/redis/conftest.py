import uuid

import pytest
from harness.servers.redis import redis_server


@pytest.fixture(scope="module")
def redis():
    with redis_server() as server:
        yield server


@pytest.fixture
def name():
    return f"s{uuid.uuid4().hex[:12]}"
