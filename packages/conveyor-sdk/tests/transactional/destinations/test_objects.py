"""Readers of a directory or a bucket never see a row that is rolled back."""

from __future__ import annotations

import csv
import io
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest
from harness.servers.minio import CREDENTIALS

from conveyor_sdk import DefinitionError, Reject, sink, transform
from conveyor_sdk.databases import ObjectDatabase, Objects
from conveyor_sdk.destinations.database_name import DatabaseName
from conveyor_sdk.destinations.objects import directory as object_folder
from conveyor_sdk.handlers.calls.called_service import run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import record_pb2, sink_pb2

CallOf = Callable[..., bytes]


class Folder:
    """A location for objects, read by a tool that knows nothing of Conveyor."""

    def __init__(self, path: Path) -> None:
        self.location, self._path = str(path), path

    def keys(self) -> list[str]:
        found = [Path(inside, one) for inside, _, names in os.walk(self._path) for one in names]
        return sorted(str(one.relative_to(self._path)) for one in found)

    def read(self, key: str) -> bytes:
        return (self._path / key).read_bytes()

    def objects(self) -> dict[str, bytes]:
        return {key: self.read(key) for key in self.keys() if not key.startswith("_")}

    def numbers(self) -> list[int]:
        return sorted(int(line) for data in self.objects().values() for line in data.split())

    def orphans(self) -> list[str]:
        return [key for key in self.keys() if re.match("_conveyor/(?!manifest)", key)]


class Bucket(Folder):
    """A bucket, read with a different library than the sink uses."""

    def __init__(self, client: Any, prefix: str) -> None:
        self.location = f"s3://lake/{prefix}?endpoint={client.meta.endpoint_url}"
        self._client, self._prefix = client, f"{prefix}/"
        self._tags: dict[str, str] = {}
        self._contents: dict[str, bytes] = {}
        """Object contents by ETag, which is their digest."""

    def keys(self) -> list[str]:
        pages = self._client.get_paginator("list_objects_v2")
        found = pages.paginate(Bucket="lake", Prefix=self._prefix).search("Contents[]")
        tags = {one["Key"].removeprefix(self._prefix): one["ETag"] for one in found if one}
        self._tags.update(tags)
        return list(tags)

    def read(self, key: str) -> bytes:
        tag = self._tags[key]
        if tag not in self._contents:
            answer = self._client.get_object(Bucket="lake", Key=self._prefix + key, IfMatch=tag)
            self._contents[tag] = answer["Body"].read()
        return self._contents[tag]


@pytest.fixture(autouse=True)
def credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)


@pytest.fixture(params=["folder", pytest.param("bucket", marks=pytest.mark.long)])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Folder]:
    if request.param == "folder":
        yield Folder(tmp_path / "new" / "sold")
        return
    import boto3

    endpoint = request.getfixturevalue("bucket")["AWS_ENDPOINT_URL"]
    with closing(boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1")) as client:
        yield Bucket(client, tmp_path.name)


def saving(database: ObjectDatabase, meanwhile: Callable[[], object] = lambda: None) -> Sink:
    """Return a sink that writes even and odd numbers to two directories."""

    @sink(database=database)
    def save(numbers: list[int], db: Objects) -> None:
        for number in numbers:
            db.write(str(number), f"{number % 2}/numbers.txt")
        meanwhile()

    return save


def failures(save: Sink, call: bytes) -> Sequence[record_pb2.Failure]:
    answer = run_unwaiting(save.answer(SinkRequest.parse(call)))
    return sink_pb2.SinkResponse.FromString(answer).failures


def why_they_wait(save: Sink, call: bytes) -> str:
    found = failures(save, call)
    assert {one.kind for one in found} == {record_pb2.FAILURE_KIND_BUSY}
    return found[0].reason


@pytest.mark.parametrize("place", ["folder", "bucket"], indirect=True)
def test_rows_become_csv_json_lines_and_text(place: Folder) -> None:
    """Rows are written once in each format, and a failed record writes nothing."""
    database = ObjectDatabase(place.location)

    @sink(database=database)
    def save(order: dict[str, Any], db: Objects) -> None:
        db.write(order, "Köln & Bonn/day=1 #%?*/orders.csv")
        db.write(order, "orders.jsonl")
        db.write(f"{order['sum']}\n", "sums")
        if order["sum"] == 4:
            raise Reject("not this one")

    orders = [{"sum": 3}, {"sum": 4, "never": 1}, {"note": 'a,\n"b"\r', "sum": 5}]
    for _ in range(2):
        assert len(run_pipeline(source_of(orders), save, duplicate=True).dead_letters) == 1
        database.close()
    found = place.objects()
    assert dict(database.committed()) == found
    assert [re.sub("-000000000001-[0-9a-f]{16}", "-1", name) for name in found] == [
        "Köln & Bonn/day=1 #%?*/orders-1.csv",
        "orders-1.jsonl",
        "sums-1",
    ]
    table, lines, sums = found.values()
    rows = list(csv.reader(io.StringIO(table.decode(), newline="")))
    assert rows == [["sum", "note"], ["3", ""], ["5", 'a,\n"b"\r']]
    assert lines == b'{"sum":3}\n{"note":"a,\\n\\"b\\"\\r","sum":5}\n'
    assert sums == b"3\n5\n"
    assert [data for _, data in database.committed("Köln & Bonn/")] == [table]


def test_what_no_store_would_take_fails_its_record_before_the_commit(tmp_path: Path) -> None:
    """Invalid names and text fail before the commit; later they would block all records."""
    bad = ["", "/a", "a/", "a//b", "../a", "a/./b", ".a", "_conveyor/a", "a\0", "a\n", "ä" * 101]
    bad.append("a/" * 400 + "b")

    @sink(database=ObjectDatabase(tmp_path))
    def save(row: dict[str, str], db: Objects) -> None:
        db.write({"text": "\ud800" if row["name"] == "half.csv" else ""}, row["name"])

    names = [*bad, "half.csv", "ä" * 100]
    run = run_pipeline(source_of([{"name": name} for name in names]), save, attempts=1)
    assert run.written == [{"name": "ä" * 100}]
    assert sum("object name" in one.reason for one in run.dead_letters) == len(bad)
    assert len(Folder(tmp_path).objects()) == 1


@contextmanager
def dying(database: ObjectDatabase, step: int) -> Iterator[None]:
    """Fail all changes from `step` on. Odd steps come just after a change."""
    steps, store = iter(range(100)), database._store

    def mortal(change: Callable[..., object]) -> Callable[..., object]:
        def changing(*arguments: object) -> object:
            if next(steps) >= step:
                raise OSError("killed")
            result = change(*arguments)
            if next(steps) >= step:
                raise OSError("killed")
            return result

        return changing

    with pytest.MonkeyPatch.context() as patch:
        for name in ("write", "replace", "move", "remove"):
            patch.setattr(store, name, mortal(getattr(store, name)))
        yield


@pytest.mark.parametrize("restarts", [False, True])
def test_a_death_at_any_step_shows_nothing_that_is_taken_back(
    place: Folder, call_of: CallOf, restarts: bool
) -> None:
    """A store failure at any step loses no row, exposes none early and leaves no orphan."""
    database = ObjectDatabase(place.location)
    save = saving(database)
    for step in range(12):  # Each call stages two objects, commits and moves both.
        first = 4 * step
        with dying(database, step):
            failed = failures(save, call_of([first, first + 1, first + 2]))
        assert bool(failed) == (step < 10)
        seen = place.objects()
        assert step > 6 or place.numbers() == list(range(first))
        if restarts:
            database.abandon()
        assert not failures(save, call_of([first + 1]))
        assert first + 1 in place.numbers()
        assert not failures(save, call_of([first, first + 2, first + 3]))
        assert place.numbers() == list(range(first + 4))
        assert seen.items() <= place.objects().items()
        assert not place.orphans()


@pytest.mark.parametrize("before", [0, 1])
@pytest.mark.parametrize("until", ["write", "replace", "move"])
def test_a_zombie_adds_nothing(place: Folder, call_of: CallOf, before: int, until: str) -> None:
    """A process that stalls at any step of a commit does not repeat its successor's rows."""
    database, successor = ObjectDatabase(place.location), saving(ObjectDatabase(place.location))
    zombie, step = saving(database), getattr(database._store, until)
    assert not failures(zombie, call_of(range(before)))

    def held_up(*arguments: object) -> object:
        setattr(database._store, until, step)
        for number in range(1, 6):
            assert not failures(successor, call_of([number]))
        return step(*arguments)

    setattr(database._store, until, held_up)
    if until == "move":  # The zombie has already committed.
        assert not failures(zombie, call_of([1, 2]))
    else:
        assert "another process has written" in why_they_wait(zombie, call_of([1, 2]))
    assert place.numbers() == list(range(1 - before, 6))
    assert not failures(zombie, call_of([1, 2]))
    assert place.numbers() == list(range(1 - before, 6))
    assert not place.orphans()


def test_a_put_that_is_repeated_and_finds_itself_loses_nothing(
    place: Folder, call_of: CallOf
) -> None:
    """No row is lost when a retried put conflicts with its own first attempt."""
    database = ObjectDatabase(place.location)
    save, replace = saving(database), database._store.replace
    database._store.replace = lambda *arguments: replace(*arguments) and replace(*arguments)
    assert "another process" in why_they_wait(save, call_of([0, 1]))
    assert not failures(save, call_of([0, 1]))
    assert place.numbers() == [0, 1]


def test_what_may_still_be_committed_is_no_orphan(place: Folder, call_of: CallOf) -> None:
    """Another process's cleanup spares staged objects that can still be committed."""
    database = ObjectDatabase(place.location)
    save, replace = saving(database), database._store.replace
    assert not failures(save, call_of([0]))

    def later(*arguments: Any) -> bool:
        assert not failures(saving(ObjectDatabase(place.location)), call_of([0]))
        return replace(*arguments)

    database._store.replace = later
    assert not failures(save, call_of([1]))
    assert place.numbers() == [0, 1]


def test_a_place_has_a_name_and_another_one_gets_no_rows(
    place: Folder, tmp_path: Path, call_of: CallOf
) -> None:
    """The manifest stores the database name, and another location rejects calls for it."""

    def name() -> str:
        database = ObjectDatabase(place.location)
        with database.transaction() as transaction:
            return DatabaseName(database).within(transaction)

    first, call = name(), sink_pb2.SinkRequest.FromString(call_of([0]))
    call.call.database = first
    assert not failures(saving(ObjectDatabase(place.location)), call.SerializeToString())
    assert (name(), place.numbers()) == (first, [0])
    elsewhere = saving(ObjectDatabase(tmp_path / "elsewhere"))
    assert f"uses the database {first}" in why_they_wait(elsewhere, call.SerializeToString())


def test_objects_that_a_reader_has_taken_away_stay_away(tmp_path: Path, call_of: CallOf) -> None:
    """Objects and directories that a reader has deleted are not written again."""
    assert not failures(saving(ObjectDatabase(tmp_path)), call_of([0]))
    (taken,) = tmp_path.glob("0/*")
    taken.unlink()
    taken.parent.rmdir()
    assert not failures(saving(ObjectDatabase(tmp_path)), call_of([0, 1]))
    assert Folder(tmp_path).numbers() == [1]


@pytest.mark.parametrize("calls", [200, pytest.param(100_000, marks=pytest.mark.long)])
@pytest.mark.timeout(1200)
def test_the_manifest_does_not_grow(
    tmp_path: Path, call_of: CallOf, monkeypatch: pytest.MonkeyPatch, calls: int
) -> None:
    """The manifest stays small despite filtered records, and a zombie's files are removed."""
    monkeypatch.setattr(os, "fsync", lambda _: None)
    save, own = saving(ObjectDatabase(tmp_path)), tmp_path / "_conveyor"
    largest = 0
    for call in range(calls):
        assert not failures(save, call_of([2 * call], ended=max(0, 2 * call - 10)))
        largest = max(largest, (own / "manifest").stat().st_size)
        if call == 50:
            (own / "000000000007-00ff-0.staged").write_text("7\n")
    assert largest < 1000
    assert sorted(one.name for one in own.iterdir()) == ["manifest", "manifest.lock"]
    assert Folder(tmp_path).numbers() == list(range(0, 2 * calls, 2))


def test_records_wait_for_a_manifest_that_is_damaged_or_locked(
    tmp_path: Path, call_of: CallOf, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Records wait, with the reason, while the manifest is corrupt or locked."""
    save, manifest = saving(ObjectDatabase(tmp_path)), tmp_path / "_conveyor" / "manifest"
    assert not failures(save, call_of([0]))
    good = manifest.read_bytes()
    for bad in (b"", b"[]", b'{"format": 1}', good.replace(b'"format": 1', b'"format": 2')):
        manifest.write_bytes(bad)
        assert "manifest cannot be read" in why_they_wait(save, call_of([1]))
    manifest.write_bytes(good)
    monkeypatch.setattr(object_folder, "LOCK_WAIT_S", 0.02)
    with object_folder._locked(manifest.with_suffix(".lock")):
        assert "another process has held" in why_they_wait(save, call_of([1]))
    assert not failures(save, call_of([1]))
    assert Folder(tmp_path).numbers() == [0, 1]


@pytest.mark.parametrize("ignored", ["If-None-Match", "If-Match"])
def test_a_server_without_conditional_writes_gets_no_commit(call_of: CallOf, ignored: str) -> None:
    """A server that ignores conditional headers is detected, even if it drops some puts."""
    puts: list[str] = []

    class Careless(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.answer(404)

        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            puts.append(self.path)
            if self.path.endswith(".probe") and len(puts) > 2 and len(puts) % 2:
                return
            refuses = any(one in self.headers for one in {"If-None-Match", "If-Match"} - {ignored})
            self.answer(412 if refuses else 200)

        def answer(self, status: int) -> None:
            self.send_response(status)
            self.send_header("ETag", '"1"')
            self.send_header("Content-Length", "0")
            self.send_header("Connection", "close")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Careless) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            save = saving(ObjectDatabase(f"s3://b?endpoint=http://127.0.0.1:{server.server_port}"))
            assert f"ignores {ignored} in a put" in why_they_wait(save, call_of([0]))
        finally:
            server.shutdown()
    assert all(path.endswith((".staged", ".probe")) for path in puts)


@pytest.mark.long
def test_records_wait_for_a_bucket_that_is_missing(bucket: dict[str, str], call_of: CallOf) -> None:
    """A missing bucket is not mistaken for an empty one."""
    save = saving(ObjectDatabase(f"s3://missing?endpoint={bucket['AWS_ENDPOINT_URL']}"))
    assert "the bucket does not exist" in why_they_wait(save, call_of([0]))


def test_what_cannot_work_is_refused_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Invalid locations are rejected without connecting or revealing a secret."""
    for name in CREDENTIALS:
        monkeypatch.delenv(name)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(tmp_path / "missing"))
    for location, said in {
        "gs://shop": "unsupported location gs://",
        "s3://me:secret@shop": "without credentials",
        "s3://shop?password=secret": "not 'password'",
        "s3://shop?endpoint=nowhere": "not an http:// or https:// address",
        "s3://shop?endpoint=http://127.0.0.1:1": "needs credentials",
    }.items():
        with pytest.raises(DefinitionError, match=said) as refused:
            ObjectDatabase(location)
        assert "secret" not in str(refused.value)
    with pytest.raises(DefinitionError, match="ObjectStoreDestination can only be used by sinks"):
        transform(name="t", database=ObjectDatabase(tmp_path))(lambda value, db: value)


WRITER = """
import random, sys
from conveyor_sdk import sink
from conveyor_sdk.databases import ObjectDatabase
from conveyor_sdk.testing import run_pipeline, source_of

@sink(database=ObjectDatabase(sys.argv[1]))
def save(numbers: list[int], db):
    print(flush=True)
    for number in numbers:
        db.write(str(number), f"{number % 2}/numbers.txt")

first, end = map(int, sys.argv[2:])
run = run_pipeline(source_of(range(end)), save, resume={"0": first}, batch=random.randint(2, 9))
sys.exit(bool(run.dead_letters))
"""


@pytest.mark.processes
@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_reader_beside_writers_that_are_killed_and_frozen(place: Folder) -> None:
    """Under real kills and freezes, visible objects are complete, unique and permanent."""
    seen: dict[str, bytes] = {}
    is_over = Event()

    def numbers() -> list[int]:
        return sorted(int(line) for data in list(seen.values()) for line in data.split())

    def read_on() -> None:
        while not is_over.wait(0.002):
            keys = {key for key in place.keys() if not key.startswith("_")}  # noqa: SIM118
            assert keys >= seen.keys()
            seen.update({key: place.read(key) for key in keys - seen.keys()})

    def writer(end: int) -> subprocess.Popen[bytes]:
        """Start a writer just before the first missing record; wait for its second call."""
        known = set(numbers())
        first = max(0, min(set(range(len(known) + 1)) - known) - 20)
        command = [sys.executable, "-c", WRITER, place.location, str(first), str(end)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        processes.append(process)
        for _ in range(2):
            assert process.stdout.readline()
        return process

    processes: list[subprocess.Popen[bytes]] = []
    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read_on)
        try:
            for turn in range(9):
                victim = writer(10**5)
                time.sleep(random.uniform(0, 0.2))
                if turn % 3 == 0:
                    victim.send_signal(signal.SIGSTOP)
                    other = writer(10**5)
                    time.sleep(0.1)
                    victim.send_signal(signal.SIGCONT)
                    time.sleep(random.uniform(0.1, 0.4))
                    other.kill()
                    other.wait()
                victim.kill()
                assert victim.wait() == -signal.SIGKILL
            end = max(place.numbers()) + 50
            assert writer(end).wait() == 0
        finally:
            is_over.set()
            for process in processes:
                process.kill()
                process.communicate()
        reader.result()
    assert len(seen) > 9
    assert seen.items() <= place.objects().items()
    assert place.numbers() == list(range(end))
    assert not place.orphans()
