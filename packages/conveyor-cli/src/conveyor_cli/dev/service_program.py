"""The process in which `conveyor dev` and `conveyor run` serve one program.

It loads the program, and reports the services or the load error over a socket. It then waits for
permission to serve, while the previous version keeps running. If the command exits or is killed,
the process shuts down as on SIGTERM.

Its arguments are `DIRECTORY PROGRAM [MODULE...] CONTROL_SOCKET KEY SERVICE_SOCKET`.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from conveyor_cli.dev.program_loader import LoadError, ProgramLoader, is_source
from conveyor_sdk._runtime.processes.children import is_child
from conveyor_sdk.handlers.definition import Service


class Control:
    """The connection to the command that started this process."""

    def __init__(self, path: str, key: str, directory: Path) -> None:
        self._key = key
        self._directory = directory
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)

    def report(self, failed: Iterable[Path] = (), **what: Any) -> None:
        """Send the result of loading, with the project's files that it depends on."""
        loaded = (getattr(module, "__file__", None) for module in list(sys.modules.values()))
        files = {one for one in map(str, (*failed, *loaded)) if is_source(one, self._directory)}
        with contextlib.suppress(ConnectionError):
            said = {"key": self._key, "files": sorted(files), **what}
            self._socket.sendall(json.dumps(said).encode() + b"\n")

    def wait_for_turn(self, services: Sequence[Service]) -> None:
        """Report the services, and return when they may be served."""
        self.report(services=[[one.word, one.name] for one in services])
        if not self._receive():
            os._exit(1)  # The command has exited, or the program has changed again.
        threading.Thread(target=self._end_with_parent, daemon=True).start()

    def _end_with_parent(self) -> None:
        self._receive()
        os.kill(os.getpid(), signal.SIGTERM)

    def _receive(self) -> bytes:
        with contextlib.suppress(ConnectionError):
            return self._socket.recv(1)
        return b""


def main() -> None:
    """Serve the program that the arguments name."""
    *paths, control_path, key, endpoint = sys.argv[1:]
    directory, program, *modules = map(Path, paths)
    logging.getLogger("conveyor_sdk.server").setLevel(logging.WARNING)
    # A process that `run(processes=...)` has started follows its parent instead.
    control = None if is_child() else Control(control_path, key, directory)
    loaded = control.wait_for_turn if control else lambda _: None
    try:
        ProgramLoader(directory, program, f"unix:{endpoint}", loaded).run(modules)
    except LoadError as error:
        if control is None:
            sys.exit(str(error))
        control.report(error.files, error=str(error))
        sys.exit(1)


if __name__ == "__main__":
    main()
