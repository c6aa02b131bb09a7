"""Services that exceed limits: a record of 64 MiB, and a process that needs 2 GiB."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import grpc.aio
import pytest

from conveyor_sdk import PushClient, Server
from conveyor_sdk.wire import info_pb2, record_pb2, source_pb2, transform_pb2
from conveyor_sidecar.dead_letters import read_dead_letters

HUGE = record_pb2.Record(payload=bytes(64 << 20))
RETRY = {"attempts": 2, "backoff": "10ms", "max": "20ms"}
GREEDY = """
import resource
from conveyor_sdk import run, transform

@transform(name="work", batch=1)
def work(value: int) -> int:
    if value == 7:
        bytearray(2 << 30)
    return value

resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30))
run()
"""


def spec(source: str = "numbers") -> dict[str, object]:
    stages = [
        {"id": "numbers", "source": source},
        {"id": "work", "transform": "work", "retry": RETRY},
        {"id": "collect", "sink": "collect"},
    ]
    return {"spec": {"stages": stages}}


def added(service: str, **methods: grpc.RpcMethodHandler):
    """Return a function that adds a plain gRPC service to a server."""

    def add(server: grpc.aio.Server) -> None:
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(f"conveyor.service.v1.{service}", methods),)
        )

    return add


@pytest.mark.long
@pytest.mark.asyncio
async def test_an_answer_of_64_mib_is_never_taken(
    router, sidecar, serve, tmp_path: Path, free_port: int, collected
) -> None:
    """An oversize response dead-letters its input with the reason, and later records flow."""

    async def process(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        (record,) = transform_pb2.TransformRequest.FromString(request).records
        output = HUGE if record.payload == b"7" else record
        return transform_pb2.TransformResponse(records=[output], parents=[0]).SerializeToString()

    work = info_pb2.ServiceDescription(
        name="work", kind=info_pb2.KIND_TRANSFORM, batch_records_max=1
    )
    port = await serve(
        ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Transform"],
        [work],
        added("Transform", Process=grpc.unary_unary_rpc_method_handler(process)),
    )
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await sidecar("b", port)
        await router.apply(spec())
        async with PushClient("numbers", sidecar=f"127.0.0.1:{free_port}") as numbers:
            for value in (6, 7, 8):
                await numbers.push(value)
    assert collected.values == [6, 8]
    (letter,) = read_dead_letters(tmp_path / "b" / "dead-letters" / "default~p")
    assert "larger than max" in letter.reason


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_source_that_sends_64_mib_is_opened_again(
    router, sidecar, serve, free_port: int, caplog: pytest.LogCaptureFixture, collected
) -> None:
    """A source that sends an oversize record instead of a tombstone is reopened."""
    opened = 0

    async def read(requests: object, context: grpc.aio.ServicerContext) -> None:
        nonlocal opened
        while not source_pb2.ReadRequest.FromString(await context.read()).HasField("open"):
            pass
        opened += 1
        record = HUGE if opened == 1 else record_pb2.Record(payload=b"5")
        batch = source_pb2.SourceBatch(partition="0", records=[record], positions=[b"1"])
        await context.write(source_pb2.ReadResponse(batch=batch).SerializeToString())
        finished = source_pb2.ReadResponse(finished=source_pb2.Finished(partition="0"))
        await context.write(finished.SerializeToString())
        while isinstance(await context.read(), bytes):
            pass

    numbers = info_pb2.ServiceDescription(name="numbers", kind=info_pb2.KIND_SOURCE, bounded=True)
    port = await serve(
        ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Source"],
        [numbers],
        added("Source", Read=grpc.stream_stream_rpc_method_handler(read)),
    )
    async with Server([collected.service]) as server:
        await sidecar("a", server.port)
        await sidecar("b", port)
        await router.apply({"spec": {"source": "numbers", "sink": "collect"}})
        await router.until(lambda: any(p.finished for p in router.positions.values()))
    assert collected.values == [5]
    assert any("larger than max" in line for line in caplog.messages)


@pytest.fixture
def greedy(free_port: int) -> Iterator[int]:
    """Yield the port of a transform in its own process, with a memory limit."""
    environment = {**os.environ, "PORT": str(free_port)}
    process = subprocess.Popen([sys.executable, "-c", GREEDY], env=environment)
    yield free_port
    process.kill()
    process.wait()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_service_that_wants_2_gib_costs_one_record(
    router, sidecar, greedy: int, tmp_path: Path, unused_tcp_port: int, collected
) -> None:
    """A `MemoryError` dead-letters only the record that caused it."""
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(unused_tcp_port))
        await sidecar("b", greedy)
        await router.apply(spec())
        async with PushClient("numbers", sidecar=f"127.0.0.1:{unused_tcp_port}") as numbers:
            for value in (6, 7, 8):
                await numbers.push(value)
    assert collected.values == [6, 8]
    (letter,) = read_dead_letters(tmp_path / "b" / "dead-letters" / "default~p")
    assert letter.reason.startswith("MemoryError")
