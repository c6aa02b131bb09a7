"""`conveyor check-service` finds each fault of a plain gRPC service, and none in the SDK."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import grpc
import pyarrow as pa
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

import conveyor_sdk as sdk
from conveyor_sdk._runtime.server import Server
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.process.channels import make_server
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.tables import aggregate, count
from conveyor_sdk.wire import (
    info_pb2_grpc,
    lookup_pb2_grpc,
    sink_pb2_grpc,
    source_pb2_grpc,
    transform_pb2_grpc,
)
from conveyor_sdk.wire.info_pb2 import DescribeResponse
from conveyor_sdk.wire.lookup_pb2 import LookupResponse
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sdk.wire.sink_pb2 import SinkResponse
from conveyor_sdk.wire.source_pb2 import ReadResponse
from conveyor_sdk.wire.transform_pb2 import TransformResponse
from conveyor_sidecar.service_check.process_checks import CannotCheckError, check_process
from conveyor_sidecar.service_check.target import Options
from conveyor_sidecar.service_check.verdicts import Result

pytestmark = pytest.mark.asyncio

RECORDS = 10
PERMITTED = {"write": True, "acknowledge": True}
DECLARATIONS = {
    "transform": {"kind": "KIND_TRANSFORM", "concurrency_max": 2, "hears_of_end": True},
    "stateful": {"kind": "KIND_TRANSFORM", "transactional": True, "database": "main"},
    "sink": {"kind": "KIND_SINK"},
    "lookup": {"kind": "KIND_LOOKUP"},
    "log": {"kind": "KIND_SOURCE", "stable_offsets": True, "bounded": True},
    "cursor": {"kind": "KIND_SOURCE"},
    "queue": {"kind": "KIND_SOURCE", "hears_early": True},
}


class Service(sink_pb2_grpc.SinkServicer):
    """A service of one of the `DECLARATIONS`, which is correct except for one fault."""

    def __init__(self, role: str, fault: str = "") -> None:
        self.role, self.fault = role, fault
        self.requests: list[Any] = []
        self.numbers = itertools.count()
        self.stored: dict[bytes, bytes] = {}
        self.mark = b""
        self.in_flight = 0

    async def Describe(self, request: Any, context: Any) -> DescribeResponse:
        changes = {"bad name": {"name": "A_b"}, "long database": {"database": "x" * 300}}
        service = {"name": "tested", **DECLARATIONS[self.role], **changes.get(self.fault, {})}
        return DescribeResponse(services=[service] * (2 if self.fault == "listed twice" else 1))

    async def Find(self, request: Any, context: Any) -> LookupResponse:
        await self.admit(request, context)
        return LookupResponse(found=[{} for _ in request.keys if self.fault != "no values"])

    async def Write(self, request: Any, context: Any) -> SinkResponse:
        return SinkResponse(failures=(await self.Process(request, context)).failures)

    async def admit(self, request: Any, context: Any) -> None:
        self.requests.append(request)
        if self.fault == "no method" or (
            request.call.service != "tested" and self.fault != "any name"
        ):
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "unknown service")
        self.in_flight += 1
        await asyncio.sleep({"hangs": 600, "not reentrant": 0.3}.get(self.fault, 0))
        self.in_flight -= 1
        if self.in_flight and self.fault == "not reentrant":
            await context.abort(grpc.StatusCode.INTERNAL, "connection in use")

    async def Process(self, request: Any, context: Any) -> TransformResponse:
        await self.admit(request, context)
        fault, response = self.fault, TransformResponse()
        if request.ended:
            self.stored.clear()
            self.mark = b"" if fault == "forgets marks" else request.ended
        for index, record in enumerate(request.records):
            record_id = request.lineage[16 * index :][:16]
            if kind := self.failure(request.call, index, record):
                shift = {"counts from 1": 1, "index too high": 9}.get(fault, 0)
                response.failures.add(index=index + shift, kind=f"FAILURE_KIND_{kind}")
                if fault != "fails and emits":
                    continue
            if record_id >= self.mark and (record.payload or fault == "endless end"):
                response.records.add(payload=self.output(record_id, record.payload))
                response.parents.append(0 if fault == "first parent" else index)
        if fault == "no parents":
            response.ClearField("parents")
        response.routes.extend(["next"] if fault == "one route" else [])
        return response

    def failure(self, call: Any, index: int, record: Record) -> str:
        if call.database and self.fault != "any database":
            return "BUSY"
        rejects = {
            "no batches": index,
            "rejects duplicates": call.attempt > 1,
            "rejects the end": record.type,
            "rejects all": True,
            "unique key": any(one.records[:1] == [record] for one in self.requests[:-1]),
        }
        try:
            json.loads(record.payload or "0")
        except ValueError:
            if self.fault in ("throws", "swallows errors"):
                raise
            return {"busy": "BUSY", "rows": "ROWS"}.get(self.fault, "REJECT")
        return "REJECT" if rejects.get(self.fault) else ""

    def output(self, record_id: bytes, payload: bytes) -> bytes:
        if self.role != "stateful":
            return payload
        number = b"%d" % next(self.numbers)
        return number if self.fault == "counts twice" else self.stored.setdefault(record_id, number)

    async def ProcessStream(self, requests: Any, context: Any) -> AsyncIterator[TransformResponse]:
        async for request in requests:
            if self.fault == "swallows errors" and b"not" in request.records[0].payload:
                continue
            response = await self.Process(request, context)
            response.batch_id = {"no ID": 0, "wrong ID": 7}.get(self.fault, request.batch_id)
            yield response
            if self.fault == "one response":
                return

    async def Read(self, requests: Any, context: Any) -> AsyncIterator[ReadResponse]:
        stream = Stream(self)
        async for request in requests:
            self.requests.append(request)
            assert not (self.fault == "no Ended" and request.HasField("ended"))
            for response in (*stream.handle(request), *stream.batches()):
                if response.HasField("finished") and self.fault == "returns":
                    return
                yield response


class Stream:
    """The state of one `Read` stream."""

    def __init__(self, service: Service) -> None:
        self.service, self.fault = service, service.fault
        self.is_open = False
        self.next = self.sent = self.limit = self.size = self.size_limit = 0

    def handle(self, request: Any) -> Iterator[ReadResponse]:
        fault = self.fault
        if request.HasField("open") and not (fault == "opens once" and self.sent):
            resume = int.from_bytes(request.open.resume)
            self.next = resume and {"restarts": 0, "skips one": resume + 1}.get(fault, resume)
            self.is_open = fault != "silent at the end" or resume < RECORDS
            if fault == "bad progress":
                yield ReadResponse(progress={"partition": "0", "position": b"1"})
        elif request.HasField("credit") and not (fault == "one grant" and self.limit):
            self.limit = request.credit.records_limit + self.limit * (fault == "adds grants")
            self.size_limit = request.credit.bytes_limit - 9 * (fault == "whole records")
        elif request.HasField("revoke") and fault != "no Revoked":
            self.is_open = fault == "keeps sending"
            yield ReadResponse(revoked={"partition": "0"})

    def batches(self) -> Iterator[ReadResponse]:
        fault, is_log = self.fault, self.service.role == "log"
        while self.is_open and self.next < RECORDS and self.has_credit():
            value = next(self.service.numbers) if fault == "unstable" else self.next
            record = Record(payload=b"record %d" % value)
            batch = {"partition": "" if fault == "no partition" else "0", "records": [record]}
            if is_log:
                batch["offsets"] = [0 if fault == "one offset" else self.next]
            elif fault != "no positions":
                batch["positions"] = [bytes([self.next + 1])]
            self.next += 1
            self.sent += 1
            self.size += record.ByteSize()
            yield ReadResponse(batch=batch)
        if self.is_open and self.next >= RECORDS and is_log and fault != "no Finished":
            self.is_open = False
            yield ReadResponse(finished={"partition": "0"})

    def has_credit(self) -> bool:
        has_bytes = self.size < self.size_limit or self.fault == "ignores bytes"
        return self.fault == "ignores credit" or (self.sent < self.limit and has_bytes)


async def results_at(port: int, **options: Any) -> list[Result]:
    given = Options(f"127.0.0.1:{port}", **{"quiet_s": 0.01, **options})
    return [result async for result in check_process(given)]


async def checked(service: Service, /, **options: Any) -> dict[str, Result]:
    is_small = service.fault == "small messages"
    server = make_server([("grpc.max_receive_message_length", 2**20)] if is_small else [])
    source_pb2_grpc.add_SourceServicer_to_server(service, server)
    transform_pb2_grpc.add_TransformServicer_to_server(service, server)
    sink_pb2_grpc.add_SinkServicer_to_server(service, server)
    lookup_pb2_grpc.add_LookupServicer_to_server(service, server)
    if service.fault != "no Describe":
        info_pb2_grpc.add_ServiceInfoServicer_to_server(service, server)
    if service.fault != "no reflection":
        names = [f"conveyor.service.v1.{name}" for name in ("ServiceInfo", "Sink")]
        reflection.enable_server_reflection(names, server)
    if service.fault == "not serving":
        status = health.aio.HealthServicer()
        await status.set("", health_pb2.HealthCheckResponse.NOT_SERVING)
        health_pb2_grpc.add_HealthServicer_to_server(status, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        return {result.check: result for result in await results_at(port, **options)}
    finally:
        await server.stop(None)


async def expect(case: tuple[str, ...], **options: Any) -> None:
    role, fault, check, verdict, words = case
    result = (await checked(Service(role, fault), **PERMITTED, **options))[check]
    assert result.verdict == verdict, result
    assert words in f"{result.detail}; {result.remedy}"
    assert result.remedy


@pytest.mark.parametrize("role", DECLARATIONS)
async def test_a_correct_service_passes(role: str) -> None:
    results = await checked(Service(role), **PERMITTED)
    others = {name: one.verdict for name, one in results.items() if one.verdict != "passed"}
    optional = ["health", "shutdown", *(["stream"] if role == "sink" else [])]
    assert others == dict.fromkeys(optional, "skipped"), results


@pytest.mark.long
@pytest.mark.parametrize(
    "case",
    [
        ("sink", "no reflection", "discovery", "failed", "without reflection"),
        ("sink", "no Describe", "discovery", "warning", "does not describe itself"),
        ("sink", "bad name", "discovery", "failed", "lower-case letters"),
        ("sink", "listed twice", "discovery", "failed", "exactly once"),
        ("sink", "long database", "describe", "failed", "database"),
        ("sink", "not serving", "health", "failed", "NOT_SERVING"),
        ("sink", "no method", "records", "failed", "register the gRPC service"),
        ("sink", "rejects all", "records", "warning", "--record"),
        ("sink", "unique key", "records", "warning", "without unique keys"),
        ("sink", "no batches", "batch", "failed", "batch_records_max"),
        ("sink", "rejects duplicates", "redelivery", "failed", "known record ID"),
        ("sink", "small messages", "size", "warning", "4 MiB"),
        ("sink", "any name", "name", "warning", "UNIMPLEMENTED"),
        ("sink", "counts from 1", "failures", "failed", "Failure.index"),
        ("sink", "index too high", "failures", "failed", "refers to record 10"),
        ("sink", "busy", "failures", "warning", "retries forever"),
        ("sink", "rows", "failures", "failed", "not a table"),
        ("lookup", "no values", "records", "failed", "0 values for 1 keys"),
        ("transform", "no parents", "records", "failed", "0 parents"),
        ("transform", "one route", "batch", "failed", "1 routes"),
        ("transform", "first parent", "redelivery", "warning", "parents"),
        ("transform", "no ID", "stream", "warning", "no batch_id"),
        ("transform", "one response", "stream", "warning", "keep the stream open"),
        ("transform", "throws", "failures", "warning", "the whole call"),
        ("transform", "fails and emits", "failures", "failed", "both an output and a failure"),
        ("transform", "rejects the end", "end-of-input", "failed", "has no payload"),
        ("transform", "endless end", "end-of-input", "failed", "never completes"),
        ("stateful", "counts twice", "redelivery", "failed", "store the outputs"),
        ("stateful", "any database", "database", "failed", "Call.database"),
        ("stateful", "forgets marks", "marks", "failed", "processed again"),
        ("log", "one offset", "read", "failed", "offset 0 came after 0"),
        ("log", "no partition", "read", "failed", "names partition ''"),
        ("log", "bad progress", "read", "failed", "LogProgress"),
        ("log", "unstable", "replay", "failed", "stable_offsets"),
        ("log", "restarts", "resume", "failed", "increasing from `resume`"),
        ("log", "skips one", "resume", "failed", "missing"),
        ("log", "returns", "finish", "failed", "without Finished"),
        ("cursor", "no positions", "read", "failed", "0 positions"),
        ("cursor", "restarts", "resume", "warning", "duplicates"),
        ("cursor", "skips one", "resume", "failed", "missing"),
    ],
    ids=lambda case: "-".join(case[:2]),
)
async def test_a_fault_is_explained(case: tuple[str, ...]) -> None:
    await expect(case)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(
    "case",
    [
        ("transform", "hangs", "records", "failed", "Call.timeout"),
        ("transform", "wrong ID", "stream", "failed", "batch_id"),
        ("transform", "not reentrant", "concurrency", "failed", "connection in use"),
        ("transform", "swallows errors", "failures", "failed", "neither a response nor a status"),
        ("log", "ignores credit", "credit", "failed", "records_limit is 0"),
        ("log", "adds grants", "credit", "failed", "records_limit is 1"),
        ("log", "ignores bytes", "credit", "failed", "bytes_limit is 1"),
        ("log", "whole records", "credit", "failed", "covers a whole record"),
        ("log", "one grant", "credit", "failed", "did not continue"),
        ("log", "no Revoked", "revoke", "failed", "would hang"),
        ("log", "keeps sending", "revoke", "failed", "after Revoked"),
        ("log", "opens once", "revoke", "failed", "did not restart"),
        ("log", "no Finished", "finish", "failed", "never completes"),
        ("log", "silent at the end", "finish", "failed", "opened at its end"),
        ("log", "no Ended", "acknowledge", "failed", "UNKNOWN"),
    ],
    ids=lambda case: "-".join(case[:2]),
)
async def test_a_fault_that_shows_only_by_waiting_is_explained(case: tuple[str, ...]) -> None:
    await expect(case, timeout_s=2, quiet_s=0.3)


@pytest.mark.parametrize("role", ["sink", "stateful", "queue"])
async def test_a_service_with_side_effects_is_not_called_without_permission(role: str) -> None:
    service = Service(role)
    results = await checked(service)
    assert service.requests == []
    assert "pass --" in results["read" if role == "queue" else "records"].remedy


async def test_a_source_is_not_told_to_discard_records_without_permission() -> None:
    service = Service("log")
    assert (await checked(service))["resume"].verdict == "passed"
    assert not any(one.HasField("ended") or one.open.committed for one in service.requests)


async def test_rejecting_all_of_the_users_samples_fails() -> None:
    samples = [Record(payload=b"1").SerializeToString().hex()]
    await expect(("sink", "rejects all", "records", "failed", "0 of 1"), samples=samples)


async def test_a_static_service_needs_no_discovery() -> None:
    service = Service("transform", "no reflection")
    results = await checked(service, kind="transform", service="tested")
    assert results["batch"].verdict == "passed"


async def test_a_misspelt_service_is_an_error() -> None:
    with pytest.raises(CannotCheckError, match="it has sink tested"):
        await checked(Service("sink"), service="testde")


@pytest.mark.long
async def test_the_services_of_the_sdk_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CONVEYOR_LOCAL_TOKEN", "a-token-for-this-test")
    database = SqliteDatabase(tmp_path / "state.sqlite")

    @sdk.source(stable_offsets=True, bounded=True, partitions=["empty", "full"])
    async def log(partition: str, resume: int | None):
        for offset in range(resume or 0, 50 if partition == "full" else 0):
            yield object() if offset == 3 else {"id": offset}, offset

    @sdk.source
    async def cursor(resume: int | None):
        for number in itertools.count(resume or 0):
            yield {"id": number}, number + 1

    @sdk.source(stable_offsets=True, bounded=True)
    async def rows(resume: int | None):
        if (resume or 0) < 20:
            yield pa.table({"id": range(resume or 0, 20)}), resume or 0

    @sdk.transform
    def doubled(order: dict):
        yield from (order, order)

    @sdk.transform
    def columns(orders: pa.Table) -> pa.Table:
        return orders

    @sdk.transform(database=database)
    def numbered(order: dict, state: State) -> int:
        counts = state.values("counts", of=int)
        counts["all"] = counts.get("all", 0) + 1
        return counts["all"]

    @sdk.sink(destination=database)
    def saved(orders: list[dict], db) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS orders (id)")
        db.executemany("INSERT INTO orders VALUES (:id)", orders)

    @sdk.lookup
    def people(key: str) -> None:
        return None

    hourly = aggregate("hourly", window=tumbling("1h"), orders=count(), database=database)
    services = [log, cursor, rows, doubled, columns, numbered, saved, people, hourly]
    async with Server(services) as server:
        results = await results_at(server.port, **PERMITTED)
        monkeypatch.delenv("CONVEYOR_LOCAL_TOKEN")
        assert "requires a token" in (await results_at(server.port))[0].detail
    assert {one.service for one in results} == {"", *(one.name for one in services)}
    others = [one for one in results if one.verdict != "passed"]
    assert [one for one in others if one.check not in ("tables", "shutdown")] == []
