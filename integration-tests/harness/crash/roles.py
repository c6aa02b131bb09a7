"""The services, sidecars and routers of a case, each with a failpoint.

A router outlives many cases, so it reads its failpoint from a file at every commit:

    python -m harness.crash.roles ROUTER-ARGUMENTS...
"""

from __future__ import annotations

import asyncio
import ctypes
import functools
import json
import os
import sqlite3
import threading
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg

from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import checkpoint_pb2
from conveyor_raft.router import PositionCommit
from conveyor_router import main as router_main
from conveyor_router.duties.checkpointer import Answer, Checkpointer
from conveyor_router.sidecars.checkpoint_service import CheckpointServicer
from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.databases import (
    Database,
    DeltaDatabase,
    FileDatabase,
    Files,
    KafkaDatabase,
    Messages,
    ObjectDatabase,
    Objects,
    PendingRows,
    PostgresDatabase,
    Rows,
    SqliteDatabase,
    TwoPhaseDatabase,
)
from conveyor_sdk.destinations.kafka.destination import Writer
from conveyor_sdk.destinations.objects.directory import ObjectFolder
from conveyor_sdk.state import State
from conveyor_sidecar import main as sidecar_main
from conveyor_sidecar import node
from harness.crash.account import (
    COMMITTED,
    FILE,
    PARTITIONS,
    SinkFile,
    SourceFile,
    make_record,
    ranked,
    stamped,
    write_rows,
)
from harness.crash.brokers import BrokerVictim
from harness.crash.failpoints import HALF, Failpoint, WatchedPump
from harness.staged_files import StagedFiles

STEP = 100
"""Records that a source emits at a time."""
SEEN = "seen"
"""A file next to the failpoint's mark.

Until it exists, the source holds back its last records, so that even a slow concurrent reader polls
while rows are being written.
"""
ARMED = "CRASH_ROUTERS_ARMED"
"""Names the file in which a router finds its failpoint."""
_PHASES = {
    "begun": ("prepare", "before"),
    "prepared": ("prepare", "after"),
    "decided": ("publish", "before"),
    "committed": ("publish", "after"),
}
"""The failpoint step and moment for each step of `StagedFiles`."""


def run_sidecar(failpoint: Failpoint, is_middle: bool) -> None:
    """Run a sidecar whose pump may inject a fault into it or into its service."""
    node.Pump = functools.partial(WatchedPump, failpoint, is_middle)  # type: ignore[assignment,misc]
    sidecar_main.main([])


def run_source(name: str, folder: Path, count: int, pause: float, failpoint: Failpoint) -> None:
    """Run a source of `count` records per partition, pausing after every `STEP` records."""
    file = SourceFile(folder)

    async def numbers(
        partition: str, resume: int | None
    ) -> AsyncGenerator[tuple[bytes, int], None]:
        for first in range(resume or 0, count, STEP):
            end = min(count, first + STEP)
            while end == count and not failpoint.mark.with_name(SEEN).exists():
                await asyncio.sleep(pause)
            file.note(partition, end)
            if first < count // 2 <= end:
                failpoint.mark.with_name(HALF).touch()
            failpoint.reach("emit", "before")
            for number in range(first, end):
                yield make_record(partition, number), number
            failpoint.reach("emit", "after")
            await asyncio.sleep(pause)

    run(source(name=name, partitions=PARTITIONS, bounded=True, stable_offsets=True)(numbers))


def open_database(place: Path | str) -> SqliteDatabase | PostgresDatabase:
    """Return the database in a file, or at a server."""
    return SqliteDatabase(place) if isinstance(place, Path) else PostgresDatabase(place)


def watched(database: Database, reach: Callable[[str], object]) -> Any:
    """Make a database call `reach` before and after each commit, and return it."""
    transaction = database.transaction

    @contextmanager
    def reaching(*arguments: Any, **named: Any) -> Iterator[Any]:
        with transaction(*arguments, **named) as begun:
            yield begun
            reach("before")
        reach("after")

    database.transaction = reaching  # type: ignore[method-assign]
    return database


def run_transform(name: str, place: Path | str, failpoint: Failpoint) -> None:
    """Run a transform that ranks records using state shared with other instances."""

    def count(batch: list[bytes], state: State) -> list[bytes]:
        failpoint.reach("count", "before")
        outputs = ranked(batch, state)
        failpoint.reach("count", "after")
        return outputs

    database = watched(open_database(place), functools.partial(failpoint.reach, "keep"))
    run(transform(name=name, database=database)(count))


def run_sink(name: str, folder: Path, count: int, failpoint: Failpoint) -> None:
    """Run a sink that is not idempotent: it counts every delivery."""
    file = SinkFile(folder, count)

    def write(batch: list[bytes]) -> None:
        failpoint.reach("write", "before")
        file.write(batch)
        failpoint.reach("write", "after")

    run(sink(name=name)(write))


def run_table_sink(name: str, table: Path, failpoint: Failpoint) -> None:
    """Run an exactly-once sink for a shared SQLite table."""

    def write(batch: list[bytes], db: sqlite3.Connection) -> None:
        failpoint.reach("write", "before")
        write_rows(stamped(batch), db)
        failpoint.reach("write", "after")

    database = watched(SqliteDatabase(table), functools.partial(failpoint.reach, "seal"))
    run(sink(name=name, database=database)(write))


def run_postgresql_sink(name: str, server: str, failpoint: Failpoint) -> None:
    """Run an exactly-once sink for a shared PostgreSQL table."""

    def write(batch: list[bytes], db: psycopg.Connection) -> None:
        failpoint.reach("write", "before")
        db.execute("INSERT INTO written SELECT unnest(%b::bytea[])", (stamped(batch),))
        failpoint.reach("write", "after")

    database = watched(PostgresDatabase(server), functools.partial(failpoint.reach, "seal"))
    run(sink(name=name, database=database)(write))


def run_file_sink(name: str, folder: Path, failpoint: Failpoint) -> None:
    """Run an exactly-once sink for a shared file."""

    def write(batch: list[bytes], db: Files) -> None:
        for row in stamped(batch):
            db.write(row.hex(), FILE)

    save = Files.save

    def saved(files: Files, notes: str, number: int) -> bool:
        failpoint.reach("write", "before")
        added = save(files, notes, number)
        failpoint.reach("write", "after")  # The rows are written but not committed.
        return added

    Files.save = saved  # type: ignore[method-assign]
    run(sink(name=name, database=FileDatabase(folder))(write))


def run_lake_sink(name: str, folder: Path, failpoint: Failpoint) -> None:
    """Run an exactly-once sink for a shared Delta table."""

    def write(batch: list[bytes], db: Rows) -> None:
        for row in stamped(batch):
            db.write({"record": row})

    commit = DeltaDatabase._commit

    def committed(*arguments: Any) -> None:
        # The deduplication records are written, but no commit refers to them.
        failpoint.reach("write", "before")
        commit(*arguments)
        failpoint.reach("write", "after")

    DeltaDatabase._commit = committed  # type: ignore[method-assign]
    run(sink(name=name, database=DeltaDatabase(folder))(write))


def run_object_sink(name: str, folder: Path, failpoint: Failpoint) -> None:
    """Run a sink that writes exactly once, into objects that a manifest commits."""

    def write(batch: list[bytes], db: Objects) -> None:
        for row in stamped(batch):
            db.write(row.hex(), FILE)

    replace = ObjectFolder.replace

    def replaced(*arguments: Any) -> bool:
        # The objects are staged, but no manifest refers to them.
        failpoint.reach("write", "before")
        is_replaced = replace(*arguments)
        failpoint.reach("write", "after")  # They are committed but not yet visible.
        return is_replaced

    ObjectFolder.replace = replaced  # type: ignore[method-assign]
    run(sink(name=name, database=ObjectDatabase(folder))(write))


def run_topic_sink(
    name: str, servers: str, victim: BrokerVictim | None, failpoint: Failpoint
) -> None:
    """Run a sink that writes exactly once, into a topic that has its name."""

    def write(batch: list[bytes], db: Messages) -> None:
        for row in stamped(batch):
            db.write(row, name)

    commit = Writer.commit

    def committed(writer: Writer) -> None:
        if victim is not None and not failpoint.broker and failpoint.harmed() is None:
            failpoint.broker = victim.pid(servers, name, writer._notes._stage)
        failpoint.reach("write", "before")  # The messages are written but not committed.
        commit(writer)
        failpoint.reach("write", "after")

    Writer.commit = committed  # type: ignore[method-assign]
    run(sink(name=name, database=KafkaDatabase(servers))(write))


def run_two_phase_sink(name: str, folder: Path, failpoint: Failpoint) -> None:
    """Run a sink that writes exactly once, into files that it prepares and then commits."""

    def write(batch: list[bytes], db: PendingRows) -> None:
        failpoint.reach("write", "before")
        for row in stamped(batch):
            db.write(row.hex())
        failpoint.reach("write", "after")

    latest = threading.local()

    def reach(step: str) -> None:
        latest.step = step
        if failpoint.disk is not None and step in ("prepared", "committed"):
            _flush(folder)  # A two-phase destination must flush.
        if step in _PHASES:
            failpoint.reach(*_PHASES[step])

    def committing(moment: str) -> None:
        if getattr(latest, "step", "") == "prepared":  # other transactions decide nothing
            failpoint.reach("decide", moment)

    decisions = watched(SqliteDatabase(folder / "decisions.sqlite"), committing)
    database = TwoPhaseDatabase(name, StagedFiles(folder / COMMITTED, reach), decisions)
    run(sink(name=name, database=database)(write))


def _flush(folder: Path) -> None:
    """Flush the file system that contains a directory."""
    handle = os.open(folder, os.O_RDONLY)
    try:
        ctypes.CDLL(None).syncfs(handle)
    finally:
        os.close(handle)


class RouterFailpoint:
    """The failpoint of a router: it is looked up when it is reached."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._text = ""
        self._failpoint: Failpoint | None = None

    def reach(self, step: str, moment: str) -> bool:
        """See `Failpoint.reach`."""
        text = self._file.read_text() if self._file.exists() else ""
        if text != self._text:
            self._text = text
            found = json.loads(text) if text else {}
            self._failpoint = Failpoint(**{**found, "mark": Path(found["mark"])}) if found else None
        return self._failpoint is not None and self._failpoint.reach(step, moment)


def watch_commits(failpoint: RouterFailpoint) -> None:
    """Report position commits and their replies to the failpoint."""
    commit, answer = Checkpointer.commit, CheckpointServicer.CommitPositions

    async def committed(self: Checkpointer, commits: Sequence[PositionCommit]) -> Answer:
        failpoint.reach("commit", "before")
        decided = await commit(self, commits)
        failpoint.reach("commit", "after")
        return decided

    async def answered(
        self: CheckpointServicer, request: Any, context: Context
    ) -> checkpoint_pb2.CommitPositionsResponse:
        response = await answer(self, request, context)
        if failpoint.reach("reply", "before"):
            await asyncio.Event().wait()  # Wait until the caller times out.
        context.add_done_callback(lambda _: failpoint.reach("reply", "after"))
        return response

    Checkpointer.commit = committed  # type: ignore[method-assign]
    CheckpointServicer.CommitPositions = answered  # type: ignore[method-assign]


if __name__ == "__main__":
    watch_commits(RouterFailpoint(Path(os.environ[ARMED])))
    router_main.main()
