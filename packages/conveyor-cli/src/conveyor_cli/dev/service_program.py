"""The process in which `conveyor dev` runs one service file.

It executes the file as the main program, and reports the file's services or its load error over a
socket. It then waits for permission to serve, while the previous version keeps running. A file that
never calls `run()` is served anyway. If `conveyor dev` exits or is killed, the process shuts down
as on SIGTERM.

Usage: `python -m conveyor_cli.dev.service_program FILE CONTROL_SOCKET KEY SERVICE_SOCKET`
"""

from __future__ import annotations

import asyncio
import importlib.machinery
import importlib.util
import json
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

import conveyor_sdk._runtime.server
from conveyor_sdk._runtime.processes.children import is_child
from conveyor_sdk._runtime.processes.groups import Processes
from conveyor_sdk._runtime.server import DRAIN_S, Server
from conveyor_sdk.handlers.definition import Service, declared_services

MAIN = "__main__"


class Program:
    """A service file, and the control connection to `conveyor dev`.

    A process that `run(processes=...)` has started has no such connection; it follows its parent.
    """

    def __init__(self, file: Path, control: socket.socket | None, key: str, endpoint: str) -> None:
        self._file = file
        self._control = control
        self._key = key
        self._host = f"unix:{endpoint}"
        self._run = conveyor_sdk._runtime.server.run
        self._serve = conveyor_sdk._runtime.server.serve
        self._served = False

    def run(self) -> int:
        """Load the file and serve what it declares; return the exit code."""
        # Replace the functions that the file imports as `conveyor_sdk.run` and
        # `conveyor_sdk.serve`.
        vars(conveyor_sdk._runtime.server).update(run=self.run_services, serve=self.serve_services)
        try:
            self._load()
        except Exception as error:  # Report any error in the file to its author.
            if self._served or self._control is None:
                raise
            # A module that failed to import is missing from sys.modules, but must be watched for a
            # fix.
            frames = traceback.extract_tb(error.__traceback__)
            failed = [frame.filename for frame in frames]
            if isinstance(error, SyntaxError) and error.filename:
                failed.append(error.filename)
            self._tell(map(Path, failed), error=_said(error, self._file))
            return 1
        if not self._served:
            self.run_services()
        return 0

    def run_services(
        self,
        *services: Service,
        drain: float = DRAIN_S,
        processes: Processes | None = None,
        **place: Any,
    ) -> None:
        """Replace `conveyor_sdk.run`: wait for permission, then serve on the session's socket.

        The host and port in `place` are ignored. They apply only when the file runs on its own.
        """
        self._wait_for_turn(services)
        self._run(*services, host=self._host, drain=drain, processes=processes)

    async def serve_services(
        self, *services: Service, drain: float = DRAIN_S, **place: Any
    ) -> Server:
        """Replace `conveyor_sdk.serve` in the same way, in the file's own event loop."""
        await asyncio.to_thread(self._wait_for_turn, services)
        return await self._serve(*services, host=self._host, drain=drain)

    def _wait_for_turn(self, services: Sequence[Service]) -> None:
        self._served = True
        if self._control is None:
            return
        found = services or declared_services()
        if not found:
            self._tell(
                error=(
                    "the file declares no service: it has no @source, @transform, @sink or @lookup"
                )
            )
            os._exit(1)
        self._tell(services=[[one.word, one.name] for one in found])
        if not self._control.recv(1):
            os._exit(1)  # `conveyor dev` has exited, or the file has changed again.
        threading.Thread(target=_end_with_parent, args=[self._control], daemon=True).start()

    def _load(self) -> None:
        """Execute the file as `python FILE` would, so that its functions can be unpickled."""
        loader = importlib.machinery.SourceFileLoader(MAIN, str(self._file))
        spec = importlib.util.spec_from_file_location(MAIN, self._file, loader=loader)
        if spec is None:
            raise ImportError(f"{self._file} is not a Python file")
        module = importlib.util.module_from_spec(spec)
        module.__spec__ = None
        sys.modules[MAIN] = module
        loader.exec_module(module)

    def _tell(self, files: Iterable[Path] = (), **what: Any) -> None:
        directory = self._file.parent
        own = {path for path in (*files, *_loaded_files()) if path.is_relative_to(directory)}
        said = {"key": self._key, "files": sorted(map(str, {self._file, *own})), **what}
        assert self._control is not None
        self._control.sendall(json.dumps(said).encode() + b"\n")


def _end_with_parent(control: socket.socket) -> None:
    control.recv(1)
    os.kill(os.getpid(), signal.SIGTERM)


def _loaded_files() -> Iterator[Path]:
    """Yield the source files of all loaded modules outside site-packages."""
    for module in list(sys.modules.values()):
        file = getattr(module, "__file__", None)
        if file and "site-packages" not in file:
            yield Path(file)


def _said(error: Exception, file: Path) -> str:
    """Format the stack trace, starting at the service file's first frame."""
    place: TracebackType | None = error.__traceback__
    while place is not None and place.tb_frame.f_code.co_filename != str(file):
        place = place.tb_next
    lines = traceback.format_exception(type(error), error, place)
    return "".join(lines).rstrip()


def main() -> None:
    """Run the file that the arguments name."""
    file, control_path, key, endpoint = sys.argv[1:]
    logging.getLogger("conveyor_sdk.server").setLevel(logging.WARNING)
    control = None
    if not is_child():
        control = socket.socket(socket.AF_UNIX)
        control.connect(control_path)
    os.chdir(Path(file).parent)
    sys.argv = [file]
    sys.path[0] = str(Path(file).parent)
    sys.exit(Program(Path(file), control, key, endpoint).run())


if __name__ == "__main__":
    main()
