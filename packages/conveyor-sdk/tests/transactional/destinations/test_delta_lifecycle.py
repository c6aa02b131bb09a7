"""Delta tables that are created, altered, removed or replaced while a sink writes to them."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from signal import SIGKILL
from threading import Barrier

import deltalake
import pyarrow as pa
import pytest
from deltalake import DeltaTable
from harness.servers.minio import CREDENTIALS
from harness.servers.minio import minio as run_minio

from conveyor_sdk import sink
from conveyor_sdk.databases import DeltaDatabase
from conveyor_sdk.destinations.delta.table import OpenTable
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import record_pb2, sink_pb2

BUSY = {record_pb2.FAILURE_KIND_BUSY}


class Place:
    def __init__(self, location, options, remove=None):
        self.location, self.options, self.remove = location, options, remove

    def writer(self, column="n", stage="s", during=lambda: None):
        """Return a function that sends one record to a new sink and returns the failure kinds."""

        @sink(database=DeltaDatabase(self.location, options=self.options))
        def save(number: int, db) -> None:
            db.write({column: number})
            during()

        def send(number):
            request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b"%d" % number)])
            request.call.pipeline, request.call.stage = "default/p", stage
            request.lineage = ((1 << 100) + number).to_bytes(16, "big")
            response = asyncio.run(save.answer(SinkRequest.parse(request.SerializeToString())))
            return {one.kind for one in sink_pb2.SinkResponse.FromString(response).failures}

        return send

    def column(self, name="n"):
        table = DeltaTable(self.location, storage_options=self.options)
        values = table.to_pyarrow_table(engine="datafusion")[name].to_pylist()
        return sorted(one for one in values if one is not None)

    def append(self, **columns):
        rows = pa.table(columns)
        deltalake.write_deltalake(self.location, rows, mode="append", storage_options=self.options)


@pytest.fixture(params=["directory", "bucket"])
def place(request, tmp_path):
    if request.param == "directory":
        return Place(str(tmp_path / "t"), {}, lambda: shutil.rmtree(tmp_path / "t"))
    options, server = request.getfixturevalue("bucket"), request.getfixturevalue("minio")

    def remove():
        with closing(server.client()) as client:
            for one in client.list_objects_v2(Bucket="lake", Prefix=f"{prefix}/")["Contents"]:
                client.delete_object(Bucket="lake", Key=one["Key"])

    prefix = f"lifecycle/{tmp_path.name}"
    return Place(f"s3://lake/{prefix}", options, remove)


@pytest.mark.long
@pytest.mark.parametrize("commits", [0, 1, 3], ids=["removed", "shorter", "as long"])
def test_a_sink_follows_a_removed_or_recreated_table(place, commits):
    send = place.writer()
    assert not send(0) | send(1)
    place.remove()
    for _ in range(commits):
        place.append(other=["x"])
    assert not send(2) | send(2) | send(1)
    assert place.column() == [1, 2]
    if commits:
        assert place.column("other") == ["x"] * commits


def test_a_table_that_is_recreated_during_a_call_makes_the_record_wait(place):
    def recreate():
        if pending:
            pending.clear()
            place.remove()
            for _ in range(3):
                place.append(other=["x"])

    pending = []
    send = place.writer(during=recreate)
    assert not send(0)
    pending.append(True)
    assert send(1) == BUSY
    assert not send(1)
    assert place.column() == [1]


@pytest.mark.long
@pytest.mark.parametrize("columns", ["nn", "ab"], ids=["one stage", "two stages"])
def test_two_creators_keep_every_row_once(place, columns, monkeypatch):
    """Two sinks that create the table at the same moment each write their rows once."""
    create, barrier = DeltaTable.create, Barrier(2, timeout=60)

    def together(*arguments, **named):
        barrier.wait()
        return create(*arguments, **named)

    monkeypatch.setattr(DeltaTable, "create", together)
    for _ in range(1 if place.options else 5):
        writers = [place.writer(column, stage=column) for column in columns]
        with ThreadPoolExecutor(2) as pool:
            outcomes = list(pool.map(lambda send: send(1), writers))
        assert sorted(outcomes, key=len) == [set(), BUSY]
        assert not writers[0](1) | writers[1](1)
        assert [place.column(column) for column in columns] == [[1], [1]]
        place.remove()


@pytest.mark.parametrize("exists", [False, True], ids=["create", "add columns"])
def test_a_schema_commit_does_not_hide_another_write_of_the_stage(tmp_path, exists, monkeypatch):
    """After a schema commit, the snapshot may already include the other process's rows."""
    place = Place(str(tmp_path), {})
    if exists:
        place.append(other=["x"])
    step = "_add_columns" if exists else "_create"
    original = getattr(OpenTable, step)

    def interleaved(table, *arguments):
        original(table, *arguments)
        with ThreadPoolExecutor(1) as pool:
            assert not pool.submit(place.writer(), 1).result()
        table.snapshot.update_incremental()

    monkeypatch.setattr(OpenTable, step, interleaved)
    assert place.writer()(1) == BUSY
    assert place.column() == [1]


def test_a_constraint_that_is_added_during_a_call_is_kept_and_enforced(place):
    def constrain():
        table = DeltaTable(place.location, storage_options=place.options)
        if not table.metadata().configuration:
            table.alter.add_constraint({"known": "n IS NOT NULL"})

    place.append(n=[1])
    send = place.writer("new", during=constrain)
    assert send(2) == BUSY
    assert send(2) == {record_pb2.FAILURE_KIND_RETRY}
    assert place.column("new") == []


def test_a_typed_partitioned_table_gains_a_column_and_keeps_its_definition(place):
    schema = pa.schema(
        [
            pa.field("amount", pa.decimal128(12, 2), nullable=False),
            ("at", pa.timestamp("us", "UTC")),
            ("day", pa.date32()),
        ]
    )
    table = DeltaTable.create(
        place.location, schema, partition_by=["day"], storage_options=place.options
    )

    @sink(database=DeltaDatabase(place.location, options=place.options))
    def save(row: dict, db) -> None:
        db.write(row)

    at = datetime(2026, 1, 2, tzinfo=UTC)
    row = {"amount": Decimal("1.25"), "at": at, "day": at.date(), "new": 1}
    run = run_pipeline(source_of([row, {**row, "amount": None}]), save, attempts=1)
    assert len(run.dead_letters) == 1
    table.update_incremental()
    assert pa.schema(table.schema().to_arrow()) == schema.append(pa.field("new", pa.int64()))
    assert table.metadata().partition_columns == ["day"]
    assert table.to_pyarrow_table(engine="datafusion").to_pylist() == [row]


def test_a_failed_compaction_does_not_fail_committed_records(tmp_path, monkeypatch):
    def fail(*arguments, **named):
        raise Exception("no compaction")

    monkeypatch.setattr("conveyor_sdk.destinations.delta.destination.COMPACT_AFTER", 1)
    monkeypatch.setattr(deltalake.table.TableOptimizer, "compact", fail)
    assert not Place(str(tmp_path), {}).writer()(1)


def test_a_directory_that_cannot_be_written_makes_the_record_wait(tmp_path):
    deltalake.write_deltalake(tmp_path, pa.table({"n": [1], "v": [1]}), partition_by=["n"])
    (tmp_path / "n=2").touch()
    place = Place(str(tmp_path), {})
    send = place.writer()
    assert send(2) == BUSY
    (tmp_path / "n=2").unlink()
    assert not send(2)
    assert place.column() == [1, 2]


@pytest.mark.long
@pytest.mark.servers
def test_a_server_that_dies_before_the_commit_makes_the_record_wait(monkeypatch):
    commit = DeltaDatabase._commit
    with run_minio() as server:
        server.make_bucket("lake")
        options = CREDENTIALS | {"max_retries": "0"}
        place = Place(
            "s3://lake/t",
            options
            | {
                "AWS_ENDPOINT_URL": server.endpoint,
                "AWS_ALLOW_HTTP": "true",
                "AWS_REGION": "us-east-1",
            },
        )
        send = place.writer()
        assert not send(0)
        with monkeypatch.context() as patch:
            patch.setattr(
                DeltaDatabase, "_commit", lambda *given: (server.stop(SIGKILL), commit(*given))
            )
            assert send(1) == BUSY
        server.start()
        assert not send(1) | send(0)
        assert place.column() == [0, 1]
