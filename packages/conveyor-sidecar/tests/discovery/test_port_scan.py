"""Discovery against real listeners: services, other servers, silent and restarting ones."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import resource
import socket
import tempfile
from pathlib import Path

import grpc
import grpc.aio
import pytest

from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.discovery import DescribedService, FoundProcess, PortScanner, identify
from conveyor_sidecar.errors import ProbeBusyError, ProbeError

INFO = "conveyor.service.v1.ServiceInfo"
TRANSFORM = "conveyor.service.v1.Transform"


def description(name: str = "enrich") -> info_pb2.ServiceDescription:
    return info_pb2.ServiceDescription(
        name=name, kind=info_pb2.KIND_TRANSFORM, labels={"team": "data"}, batch_records_max=200
    )


def scanner_of(port: int, **options: object) -> PortScanner:
    options.setdefault("probe_deadline_ms", 10_000)
    return PortScanner(port, port, **options)  # type: ignore[arg-type]


@pytest.mark.asyncio
async def test_a_service_is_found_with_what_describe_says(serve) -> None:
    """Describe, not reflection, says what a process offers."""
    port = await serve([INFO, TRANSFORM, "conveyor.service.v1.Sink"], [description()])
    (found,) = await scanner_of(port).scan()
    assert found.described
    assert found.services == (
        DescribedService(
            name="enrich", kind="transform", labels=(("team", "data"),), batch_records_max=200
        ),
    )
    assert found.sdk == "test 1"


@pytest.mark.asyncio
async def test_a_source_is_found_whatever_room_its_partitions_take(serve) -> None:
    """A source with the maximum number and length of partition names is discovered."""
    wide = info_pb2.ServiceDescription(
        name="wide",
        kind=info_pb2.KIND_SOURCE,
        partitions=[f"{number:0253}" for number in range(10_000)],
    )
    port = await serve([INFO, "conveyor.service.v1.Source"], [wide])
    (found,) = await scanner_of(port, probe_deadline_ms=10_000).scan()
    assert len(found.services[0].partitions) == 10_000


@pytest.mark.asyncio
async def test_a_service_without_service_info_is_reported_with_what_reflection_lists(serve) -> None:
    """A service without `ServiceInfo` is reported by reflection, so a manifest can bind it."""
    port = await serve([TRANSFORM, "acme.Enricher"])
    (found,) = await scanner_of(port).scan()
    assert (found.described, found.kinds) == (False, ("transform",))
    assert "acme.Enricher" in found.listed


@pytest.mark.asyncio
async def test_service_info_that_is_listed_but_not_implemented_counts_as_absent(serve) -> None:
    """A service is still found if it lists `ServiceInfo` without implementing it."""
    port = await serve([INFO, TRANSFORM])
    (found,) = await scanner_of(port).scan()
    assert (found.described, found.kinds) == (False, ("transform",))


@pytest.mark.asyncio
async def test_what_is_not_ours_is_ignored_and_said_once(serve, caplog) -> None:
    """A router and a gRPC server without reflection are ignored, and logged once each."""
    caplog.set_level(logging.INFO)
    router = await serve(["conveyor.control.v1.RegistryService"])
    silent = await serve(None)
    for port, reason in ((router, "no Conveyor service"), (silent, "without reflection")):
        scanner = scanner_of(port)
        assert await scanner.scan() == ()
        assert await scanner.scan() == ()
        assert sum(reason in line for line in caplog.messages) == 1


@pytest.mark.asyncio
async def test_listeners_that_speak_no_grpc_or_nothing_cost_one_deadline(caplog) -> None:
    """A hanging listener or an HTTP/1 server delays a scan by at most one deadline."""

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await drain(reader, writer)

    async def http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")
        await drain(reader, writer)

    async def drain(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            await reader.read()
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
        ended.release()

    ended = asyncio.Semaphore(0)
    for handler in (hang, http):
        async with await asyncio.start_server(handler, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            scanner = scanner_of(port, probe_deadline_ms=200, unresponsive_after_ms=300)
            assert await scanner.scan() == ()
            for _ in range(2):  # One connection checks the port, and one carries the probe.
                await ended.acquire()
            await scanner.close()


@pytest.mark.asyncio
async def test_a_service_may_start_later_stop_and_come_back_as_another(serve, free_port) -> None:
    """Each scan reports exactly the services that exist at that moment."""
    scanner = scanner_of(free_port)
    assert await scanner.scan() == ()
    await serve([INFO, TRANSFORM], [description("one")], port=free_port)
    assert [p.services[0].name for p in await scanner.scan()] == ["one"]
    await serve.servers[free_port].stop(None)
    assert await scanner.scan() == ()
    await serve([INFO, TRANSFORM], [description("two")], port=free_port)
    assert [p.services[0].name for p in await scanner.scan()] == ["two"]


@pytest.mark.asyncio
async def test_a_sidecar_without_free_files_believes_no_service_gone(serve, caplog) -> None:
    """A sidecar out of file descriptors keeps its services, or they would lose all their work."""
    port = await serve([INFO, TRANSFORM], [description()])
    scanner = scanner_of(port)
    before = await scanner.scan()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        during = [await scanner.scan() for _ in range(5)]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert during == [before] * 5
    assert sum("cannot scan for services" in line for line in caplog.messages) == 1


@pytest.mark.asyncio
async def test_a_socket_whose_name_is_no_text_is_passed_over(free_port: int) -> None:
    """A socket whose name is not valid UTF-8, as a shared directory may contain, is skipped."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as odd:
        odd.bind(os.fsencode(folder) + b"/\xff.sock")
        odd.listen()
        assert await scanner_of(free_port, sockets=Path(folder)).scan() == ()


@pytest.mark.asyncio
async def test_own_ports_are_skipped(serve) -> None:
    """A sidecar does not discover itself."""
    port = await serve([INFO, TRANSFORM], [description()])
    assert await scanner_of(port, skip_ports=[port]).scan() == ()


@pytest.mark.asyncio
async def test_a_service_that_fails_probes_is_kept_for_some_rounds(serve) -> None:
    """A service is withdrawn only after three consecutive probe errors."""
    port = await serve(None)
    process = FoundProcess(f"127.0.0.1:{port}", (TRANSFORM,))
    answers: list[FoundProcess | ProbeError] = [process, *(ProbeError("reset") for _ in range(3))]

    async def identify(endpoint: str, deadline_ms: int) -> FoundProcess:
        answer = answers.pop(0)
        if isinstance(answer, ProbeError):
            raise answer
        return answer

    scanner = scanner_of(port, identify=identify)
    assert [await scanner.scan() for _ in range(4)] == [(process,)] * 3 + [()]


class SlowProcess:
    """A process that responds to probes only while `running` is set, on a manual clock."""

    def __init__(self, port: int) -> None:
        self.found = FoundProcess(f"127.0.0.1:{port}", (TRANSFORM,))
        self.running, self.probed = asyncio.Event(), asyncio.Event()
        self.now, self.probes = 0.0, 0
        self.scanner = scanner_of(
            port, probe_deadline_ms=10, identify=self._identify, clock=lambda: self.now
        )

    async def _identify(self, endpoint: str, deadline_ms: int) -> FoundProcess:
        self.probes += 1
        self.probed.set()
        await self.running.wait()
        return self.found

    async def respond_once(self) -> None:
        await self.scanner.scan()
        await self.probed.wait()
        self.probed.clear()
        self.running.set()
        self.running.clear()


@pytest.mark.asyncio
async def test_a_slow_service_is_discovered_and_stays_until_it_is_frozen(serve, caplog) -> None:
    """A service that misses every probe deadline stays, until it is silent for 30 seconds."""
    slow = SlowProcess(await serve(None))
    for _ in range(3):
        await slow.respond_once()
        for _ in range(5):
            assert await slow.scanner.scan() == (slow.found,)
            slow.now += 5
    await slow.probed.wait()
    assert slow.probes == 4, "a pending probe is not repeated"
    slow.now += 5
    assert await slow.scanner.scan() == ()
    assert any("has not responded for 30 s" in line for line in caplog.messages)
    await slow.respond_once()
    assert await slow.scanner.scan() == (slow.found,)
    await slow.scanner.close()


@pytest.mark.asyncio
async def test_a_pause_of_the_sidecar_withdraws_no_service(serve) -> None:
    """A service is not withdrawn because the sidecar was frozen during a probe."""
    slow = SlowProcess(await serve(None))
    await slow.respond_once()
    await slow.scanner.scan()
    slow.now += 3_600
    assert await slow.scanner.scan() == (slow.found,)
    await slow.scanner.close()


@pytest.mark.asyncio
async def test_a_service_at_its_concurrency_limit_stays_until_its_port_closes(serve) -> None:
    """`RESOURCE_EXHAUSTED` from a probe means busy, not broken."""
    responses = [info_pb2.DescribeResponse(services=[description()]).SerializeToString()]

    async def describe(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        if not responses:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "Concurrent RPC limit exceeded")
        return responses.pop()

    def add(server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(describe)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(INFO, {"Describe": handler}),)
        )

    port = await serve([INFO, TRANSFORM], add=add)
    scanner = scanner_of(port)
    assert [len(await scanner.scan()) for _ in range(6)] == [1] * 6
    with pytest.raises(ProbeBusyError):
        await identify(f"127.0.0.1:{port}", 10_000)
    await serve.servers[port].stop(None)
    assert await scanner.scan() == ()


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (info_pb2.ServiceDescription(name="x"), "without a known kind"),
        (info_pb2.ServiceDescription(kind=info_pb2.KIND_SINK), "a name has 1 to 63"),
        (info_pb2.ServiceDescription(kind=info_pb2.KIND_SINK, name="My Sink"), "'My Sink'"),
        (
            info_pb2.ServiceDescription(kind=info_pb2.KIND_SINK, name="x", labels={"k": "v" * 300}),
            "label that is too long",
        ),
        (
            info_pb2.ServiceDescription(kind=info_pb2.KIND_SOURCE, name="x", partitions=[""]),
            "overlong partition name",
        ),
    ],
)
async def test_a_description_that_makes_no_sense_is_refused(serve, caplog, answer, reason) -> None:
    """An invalid description is logged, and never reaches the routers."""
    caplog.set_level(logging.INFO)
    port = await serve([INFO], [answer])
    assert await scanner_of(port).scan() == ()
    assert any(reason in line for line in caplog.messages)


@pytest.mark.asyncio
async def test_describe_that_answers_garbage_is_refused(serve, caplog) -> None:
    """A malformed `DescribeResponse` is logged as invalid."""
    caplog.set_level(logging.INFO)

    async def garbage(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        return b"\xff\xff\xff"

    def add(server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(garbage)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(INFO, {"Describe": handler}),)
        )

    port = await serve([INFO, TRANSFORM], add=add)
    assert await scanner_of(port).scan() == ()
    assert any("invalid Describe response" in line for line in caplog.messages)


def test_an_impossible_range_is_refused() -> None:
    """The port range must be ascending and have at most 1,024 ports."""
    with pytest.raises(ValueError, match="DISCOVERY_START_PORT"):
        PortScanner(5, 4)
    with pytest.raises(ValueError, match="1024 ports"):
        PortScanner(1, 1025)
