"""The `redis` connectors pass the conformance kit against a real server."""

import json

import pytest

from conveyor_connectors.redis.sink import RedisSink
from conveyor_connectors.redis.source import RedisSource
from conveyor_connectors.testing import SinkConformance, SourceConformance

pytestmark = [pytest.mark.long, pytest.mark.servers]


class RedisCase:
    @pytest.fixture(autouse=True)
    def _server(self, redis):
        self.redis = redis

    def create(self, place):
        url = f"redis://127.0.0.1:{place.relay('127.0.0.1', self.redis.port)}"
        return self.redis.login | {"url": url, "stream": place.name, "field": "data"}


class TestRedisSource(RedisCase, SourceConformance):
    connector, promises = RedisSource, ("addresses", "secrets", "stable_offsets")

    def seed(self, place, rows):
        self.redis.add(place.name, [{"data": json.dumps(row)} for row in rows])

    def seed_unreadable(self, place):
        self.redis.add(place.name, [{"data": "{"}])

    def expire(self, place):
        self.redis.client.xtrim(place.name, 0, approximate=False)


class TestRedisSink(RedisCase, SinkConformance):
    connector, promises = RedisSink, ("addresses", "secrets")

    def read(self, place):
        return [json.loads(one[b"data"]) for _, one in self.redis.client.xrange(place.name)]
