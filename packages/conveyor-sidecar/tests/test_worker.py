"""How a sidecar's worker processes divide services and merge their metrics."""

from __future__ import annotations

import asyncio
import pickle
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from conveyor_config import LiveSettings, SidecarSettings
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.identity import DataDirectory
from conveyor_sidecar.worker import ALONE, Worker
from conveyor_sidecar.worker_pages import merged
from conveyor_sidecar.worker_supervisor import METRICS, WorkerSupervisor


def service(endpoint: str, kind: int = info_pb2.KIND_SINK, **said: object) -> wire.LocalService:
    description = info_pb2.ServiceDescription(name="store", kind=kind, **said)
    return wire.LocalService(service_id=endpoint, description=description, endpoint=endpoint)


def takers(found: wire.LocalService, count: int = 4) -> list[int]:
    """Return the workers that handle a service."""
    return [number for number in range(1, count + 1) if Worker(number, count, "a").part_of([found])]


def test_one_process_alone_calls_a_service() -> None:
    """Consecutive ports go to different workers, and all services of a port to the same one."""
    assert [takers(service(f"127.0.0.1:{port}")) for port in range(50_052, 50_057)] == [
        [4],
        [1],
        [2],
        [3],
        [4],
    ]
    transform = service("127.0.0.1:50053", info_pb2.KIND_TRANSFORM)
    assert takers(transform) == takers(service("127.0.0.1:50053"))
    assert len(takers(service("unix:/run/conveyor/store.sock"))) == 1


def test_every_process_reads_from_a_source() -> None:
    """Every worker reads a source, but only the first receives pushes, on the known port."""
    assert takers(service("127.0.0.1:50051", info_pb2.KIND_SOURCE)) == [1, 2, 3, 4]
    assert takers(service("127.0.0.1:50051", info_pb2.KIND_SOURCE, push=True)) == [1]


def test_a_process_alone_has_everything() -> None:
    found = [service("127.0.0.1:50052"), service("127.0.0.1:50053")]
    assert ALONE.part_of(found) == found
    assert (ALONE.worker_of, Worker(2, 2, "a").worker_of) == ("", "a")


def test_the_metrics_of_all_are_one_page() -> None:
    """The merged page has each metric family once, and labels each series with its worker."""
    head = "# HELP a_total Some.\n# TYPE a_total counter\n"
    pages = {
        2: f'{head}a_total{{stage="x"}} 2.0\n'.encode(),
        1: f"{head}a_total 1.0\n# HELP b B.\n# TYPE b gauge\nb 5.0\n".encode(),
    }
    assert merged(pages).decode() == (
        f'{head}a_total{{worker="1"}} 1.0\na_total{{worker="2",stage="x"}} 2.0\n'
        '# HELP b B.\n# TYPE b gauge\nb{worker="1"} 5.0\n'
    )


@pytest.mark.long
@pytest.mark.processes
def test_a_further_process_ends_with_the_first_whatever_that_has_not_read(tmp_path: Path) -> None:
    """A worker exits even if unread data makes the supervisor's death a connection reset."""
    settings = SidecarSettings(cluster_endpoint="127.0.0.1:1", data_dir=tmp_path, grpc_port=0)
    beginning = pickle.dumps((settings, Worker(2, 2, "a")))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        process = subprocess.Popen(
            [sys.executable, "-m", "conveyor_sidecar.worker_process", str(theirs.fileno())],
            pass_fds=[theirs.fileno()],
            stderr=subprocess.DEVNULL,
        )
        theirs.close()
        ours.sendall(len(beginning).to_bytes(4) + beginning + METRICS)
        assert select.select([ours], [], [], 60)[0]
    try:
        assert process.wait(20) == 1
    finally:
        process.kill()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_further_process_has_the_token_from_nowhere_but_its_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker's environment and command line omit the join token, but keep other secrets."""
    monkeypatch.setenv("CONVEYOR_JOIN", "marked-token")
    monkeypatch.setenv("PGPASSWORD", "named")
    settings = SidecarSettings(cluster_endpoint="127.0.0.1:1", data_dir=tmp_path, workers=2)
    with DataDirectory(tmp_path) as directory:
        process, connection = await WorkerSupervisor(LiveSettings(settings), directory)._start(2)
    seen = b"".join(
        Path(f"/proc/{process.pid}/{file}").read_bytes() for file in ("environ", "cmdline")
    )
    connection.close()
    async with asyncio.timeout(60):
        await process.wait()
    assert b"marked-token" not in seen
    assert b"PGPASSWORD=named" in seen
