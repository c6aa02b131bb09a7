"""Local processes: started, killed, paused, and never left behind."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from conveyor_cli.processes import (
    LocalCluster,
    ProcessFailedError,
    children_of,
    free_ports,
    wait_until,
)

SLEEPER = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)"]
STUBBORN = [
    sys.executable,
    "-c",
    "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True);"
    "time.sleep(600)",
]


@pytest.mark.long
@pytest.mark.processes
def test_children_are_found_while_threads_end() -> None:
    """Threads disappear while a process is exiting."""
    done = threading.Event()

    def churn() -> None:
        while not done.is_set():
            thread = threading.Thread(target=time.sleep, args=(0,))
            thread.start()
            thread.join()

    with (
        subprocess.Popen(SLEEPER, stdout=subprocess.DEVNULL) as child,
        ThreadPoolExecutor() as pool,
    ):
        pool.submit(churn)
        try:
            assert all(child.pid in children_of(os.getpid()) for _ in range(300))
        finally:
            done.set()
            child.kill()
    assert children_of(child.pid) == []


def test_free_ports_are_different() -> None:
    """Ports handed out together never collide with each other."""
    assert len(set(free_ports(20))) == 20


@pytest.mark.skipif(sys.platform != "linux", reason="tests how Linux assigns ports")
def test_free_ports_stay_reserved_for_their_servers() -> None:
    """Without the reservation, 1,000 random choices among 14,000 ports would repeat dozens."""
    ports = [port for _ in range(100) for port in free_ports(10)]
    assert len(set(ports)) == len(ports)
    socket.create_server(("127.0.0.1", ports[0])).close()


@pytest.mark.processes
@pytest.mark.asyncio
async def test_leaving_the_cluster_stops_what_it_started(tmp_path: Path) -> None:
    """No process outlives the context, not even a paused one."""
    with LocalCluster(tmp_path) as cluster:
        first = cluster.add("first", SLEEPER)
        second = cluster.add("second", SLEEPER)
        cluster.start()
        await wait_until(lambda: "up" in first.tail() and "up" in second.tail(), "both to be up")
        second.pause()
    assert first.exit_code == -signal.SIGTERM
    assert second.exit_code == -signal.SIGTERM


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_killed_process_starts_again_and_its_log_goes_on(tmp_path: Path) -> None:
    """A restart keeps the name, the command and the log file."""
    with LocalCluster(tmp_path) as cluster:
        process = cluster.add("worker", SLEEPER)
        process.start()
        await wait_until(lambda: "up" in process.tail(), "the first start", needs=[process])
        process.kill()
        assert process.exit_code == -signal.SIGKILL
        process.start()
        await wait_until(lambda: process.tail().count("up") == 2, "the second start")


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_process_that_ignores_sigterm_is_killed(tmp_path: Path) -> None:
    """`stop` sends SIGKILL after its timeout."""
    with LocalCluster(tmp_path) as cluster:
        process = cluster.add("stubborn", STUBBORN)
        process.start()
        await wait_until(lambda: "up" in process.tail(), "it to be up", needs=[process])
        assert process.stop(timeout_seconds=0.1) == -signal.SIGKILL


@pytest.mark.processes
@pytest.mark.asyncio
async def test_waiting_names_the_process_that_ended_and_shows_its_log(tmp_path: Path) -> None:
    """The error names the failed process, its exit code and its last output."""
    with LocalCluster(tmp_path) as cluster:
        process = cluster.add("broken", [sys.executable, "-c", "raise SystemExit('no such disk')"])
        process.start()
        with pytest.raises(
            ProcessFailedError, match=r"(?s)broken exited with code 1.*no such disk"
        ):
            await wait_until(lambda: False, "a miracle", needs=[process])
