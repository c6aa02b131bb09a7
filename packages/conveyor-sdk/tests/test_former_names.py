"""Renamed classes, arguments and import paths work under both names."""

import pytest

from conveyor_sdk import (
    Context,
    DefinitionError,
    PushClient,
    PushError,
    csv_files,
    databases,
    destinations,
    kafka_topics,
    readers,
    sink,
)
from conveyor_sdk.destinations import KafkaDestination, SqliteDatabase
from conveyor_sdk.state import State

RENAMED = {
    "DeltaDatabase": "DeltaDestination",
    "FileDatabase": "FileDestination",
    "KafkaDatabase": "KafkaDestination",
    "ObjectDatabase": "ObjectStoreDestination",
    "TwoPhaseDatabase": "TwoPhaseDestination",
}


@pytest.fixture
def database(tmp_path):
    opened = SqliteDatabase(tmp_path / "test.db")
    yield opened
    opened.close()


@pytest.mark.parametrize("name", databases.__all__)
def test_databases_is_an_alias_of_destinations(name) -> None:
    assert getattr(databases, name) is getattr(destinations, RENAMED.get(name, name))


def test_readers_keep_their_former_import_paths() -> None:
    assert csv_files.csv_rows is readers.csv_rows
    assert kafka_topics.KafkaTopic is readers.KafkaTopic


@pytest.mark.parametrize("keyword", ["destination", "database"])
def test_a_sink_takes_its_destination_under_either_name(database, keyword) -> None:
    @sink(**{keyword: database})
    def save(value: dict, db) -> None: ...

    assert save.database is database


def test_record_ids_are_the_lineages() -> None:
    ctx = Context("pipeline", "stage", 1, {}, "sidecar", 1, [b"a" * 16])
    assert ctx.record_id == ctx.lineage == b"a" * 16
    assert ctx.record_ids == ctx.lineages == [b"a" * 16]


@pytest.mark.asyncio
@pytest.mark.parametrize("keyword", ["timeout", "patience"])
async def test_a_push_times_out_under_either_name(keyword) -> None:
    def no_sidecar() -> str:
        raise OSError("no sidecar")

    async with PushClient("orders", sidecar=no_sidecar, **{keyword: 0.01}) as client:
        with pytest.raises(PushError, match=r"within 0\.01 s"):
            await client.push(1)


@pytest.mark.parametrize("kind", ["values", "lists", "maps"])
def test_state_takes_its_ttl_under_either_name(database, kind) -> None:
    with database.transaction() as transaction:
        method = getattr(State(transaction, "stage"), kind)
        assert method(ttl="1h") is method(kept="1h")
        assert method(ttl="1h") is not method(ttl="2h")
        with pytest.raises(TypeError, match="both ttl= and kept="):
            method(ttl="1h", kept="1h")


@pytest.mark.parametrize("keyword", ["dedup_topic", "notes"])
def test_kafka_takes_its_deduplication_topic_under_either_name(keyword) -> None:
    assert KafkaDestination("127.0.0.1:1", **{keyword: "mine"})._dedup_topic == "mine"
    assert KafkaDestination("127.0.0.1:1")._dedup_topic == "conveyor-written"


def test_passing_both_names_is_an_error(database) -> None:
    with pytest.raises(DefinitionError, match="both destination= and database="):
        sink(destination=database, database=database)
    with pytest.raises(TypeError, match="both timeout= and patience="):
        PushClient("orders", timeout=1, patience=60.0)
    with pytest.raises(DefinitionError, match="both dedup_topic= and notes="):
        KafkaDestination("127.0.0.1:1", dedup_topic="one", notes="other")
