"""Stop the router, sidecar and connector host if `conveyor dev` or `conveyor run` is killed.

The guard is a separate process that reads their process IDs from a pipe. The pipe closes when
the command exits, for whatever reason.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator


class Guard:
    """A handle on the guard process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self._pids: tuple[int, ...] = ()

    def watch(self, *pids: int) -> None:
        """Have the guard terminate these processes if the current process dies.

        Each call replaces the previous list, because the ID of an exited process can be reused.
        """
        if self._process.stdin is not None and pids != self._pids:
            self._pids = pids
            with contextlib.suppress(BrokenPipeError):  # The guard itself was killed.
                os.write(self._process.stdin.fileno(), f"{' '.join(map(str, pids))}\n".encode())


@contextlib.contextmanager
def guard() -> Iterator[Guard]:
    """Run a guard until the context exits. The watched processes must have stopped by then."""
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "conveyor_cli.dev.guard"],
        stdin=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    with process:
        try:
            yield Guard(process)
        finally:
            process.kill()


def main() -> None:
    """Wait for the pipe to close, then terminate the processes that it named."""
    lines = ["", *sys.stdin]
    for pid in map(int, lines[-1].split()):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)


if __name__ == "__main__":
    main()
