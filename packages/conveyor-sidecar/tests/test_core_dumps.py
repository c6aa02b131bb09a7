"""A sidecar writes no core dump unless that is enabled."""

from __future__ import annotations

import os
import resource
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def allowed() -> Iterator[None]:
    """Allow child processes to write core dumps."""
    before = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (before[1], before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_CORE, before)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.usefixtures("allowed")
@pytest.mark.parametrize("asked", ["false", "true"])
def test_a_crash_leaves_memory_behind_only_for_who_wants_it(tmp_path: Path, asked: str) -> None:
    """Core dumps are off by default, both to files and on systems that pipe them to a program."""
    environment = {
        **os.environ,
        "CONVEYOR_DATA_DIR": str(tmp_path / "data"),
        "CONVEYOR_CORE_DUMPS": asked,
        "GRPC_PORT": "0",
    }
    # A dump would be written to the working directory.
    program = f"import os; os.chdir({str(tmp_path)!r})\n"
    program += "from conveyor_sidecar.main import main; main()"
    sidecar = os.posix_spawn(sys.executable, [sys.executable, "-c", program], environment)
    try:
        deadline = time.monotonic() + 60
        while not (tmp_path / "data" / "sidecar-id").exists():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        limits = Path(f"/proc/{sidecar}/limits").read_text()
        (limit,) = (line.split()[4] for line in limits.splitlines() if "core file" in line)
    finally:
        os.kill(sidecar, signal.SIGABRT)
        _, status = os.waitpid(sidecar, 0)
    assert os.WTERMSIG(status) == signal.SIGABRT
    if asked == "false":
        assert limit == "0"
        assert not os.WCOREDUMP(status)
    else:
        assert limit != "0"
    for dump in tmp_path.glob("core*"):
        assert asked == "true"
        dump.unlink()
