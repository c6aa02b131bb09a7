"""Runs `conveyor dev` for a test."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from conveyor_cli.processes import program

WAIT_S = 40.0


@contextlib.contextmanager
def running(
    project: Path, end: signal.Signals, *flags: str
) -> Iterator[Callable[[Callable[[], bool]], None]]:
    """Run `conveyor dev` until the end of the block, then send a signal; no process may be left."""
    log = project / "dev.log"
    with log.open("ab") as output:
        process = subprocess.Popen(
            [program("conveyor"), "dev", *flags, str(project)], stdout=output, stderr=output
        )

    def wait_for(condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_S
        while not condition():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)

    try:
        yield wait_for
        process.send_signal(end)
        assert process.wait(WAIT_S) == (-end if end == signal.SIGKILL else 0), log.read_text()
    finally:
        process.kill()
        process.wait()
    deadline = time.monotonic() + (WAIT_S if end == signal.SIGKILL else 0)
    while found := left_behind(project):
        assert time.monotonic() < deadline, found
        time.sleep(0.1)


def left_behind(project: Path) -> list[str]:
    """Return the command lines of processes that work for the project."""
    found = []
    for place in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (place / "cmdline").read_bytes() + (place / "environ").read_bytes()
            if str(project).encode() in words:
                found.append(words.split(b"\0")[0].decode())
    return found
