import pytest

from conveyor_connectors.generate.source import GenerateSource

pytestmark = pytest.mark.asyncio


async def read(stage, resume=None, **config):
    return [item async for item in GenerateSource(**config).build(stage)(resume=resume)]


async def test_a_record_depends_only_on_the_seed_and_its_offset(stage):
    records = await read(stage, count="5")
    assert [offset for _, offset in records] == [record.value["id"] for record, _ in records]
    assert await read(stage, 3, count="5") == records[3:]
    assert await read(stage, count="5", seed="1") != records
    assert await read(stage, count="0") == []
