"""Limits processes to a tenth of a core each, as a container's CPU limit does."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from conveyor_cli.processes import LocalProcess

CPU_CONTROLLER = Path("/sys/fs/cgroup/cpu")


@contextlib.contextmanager
def by_signals(process: LocalProcess) -> Iterator[None]:
    """Let the process run for 0.15 s of every 1.5 s."""
    over = threading.Event()

    def cycle() -> None:
        while not over.wait(0.15):
            process.pause()
            over.wait(1.35)
            process.resume()

    thread = threading.Thread(target=cycle)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


@contextlib.contextmanager
def by_cgroup(process: LocalProcess) -> Iterator[None]:
    """Give the process 10 ms of every 100 ms. Skips the test without a writable cgroup v1."""
    group = CPU_CONTROLLER / f"conveyor-test-{os.getpid()}-{process.pid}"
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"cannot create a cgroup: {error}")
    try:
        (group / "cpu.cfs_quota_us").write_text("10000")
        (group / "cgroup.procs").write_text(str(process.pid))
        yield
    finally:
        for pid in (group / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                (CPU_CONTROLLER / "cgroup.procs").write_text(pid)
        group.rmdir()
