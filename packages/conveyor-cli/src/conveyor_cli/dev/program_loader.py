"""Load a project's program and serve its services, for `conveyor dev`, `run` and `serve`.

A file is executed as the main program. A package has its modules that declare services imported.
A program that never calls `run()` is served anyway.
"""

from __future__ import annotations

import asyncio
import importlib.machinery
import importlib.util
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import conveyor_sdk._runtime.server
from conveyor_sdk._runtime.processes.groups import Processes
from conveyor_sdk._runtime.server import DRAIN_S, Server
from conveyor_sdk.handlers.definition import Service, declared_services

MAIN = "__main__"


class LoadError(Exception):
    """A program failed before it served. The message is for its author.

    Attributes:
        files: The files in the stack trace, a change to which may fix the error.
    """

    def __init__(self, message: str, files: Sequence[Path] = ()) -> None:
        super().__init__(message)
        self.files = files


class ProgramLoader:
    """Takes over the current process for one program.

    Args:
        directory: The project directory.
        program: A Python file or a package directory.
        host: Where to listen. The host and port that the program passes to `run` are ignored.
        loaded: Called with the services before they are served. It may block.
    """

    def __init__(
        self, directory: Path, program: Path, host: str, loaded: Callable[[Sequence[Service]], None]
    ) -> None:
        self._directory = directory
        self._program = program
        self._host = host
        self._loaded = loaded
        self._run = conveyor_sdk._runtime.server.run
        self._serve = conveyor_sdk._runtime.server.serve
        self._served = False
        self._is_importing = False
        self._options: dict[str, Any] = {}

    def run(self, modules: Sequence[Path]) -> None:
        """Execute the program's `modules`, and serve until the process is told to stop.

        Raises:
            LoadError: The program raised an exception, or declares no service.
        """
        os.chdir(self._directory)
        sys.argv = [str(self._program)]
        root = self._import_root()
        roots = dict.fromkeys((root, self._directory, self._directory / "src"))
        sys.path[:0] = [str(one) for one in roots if one.is_dir()]
        # Replace what the program imports as `conveyor_sdk.run` and `conveyor_sdk.serve`.
        vars(conveyor_sdk._runtime.server).update(run=self._run_here, serve=self._serve_here)
        try:
            for file in modules:
                *package, name = file.relative_to(root).with_suffix("").parts
                self._execute(file, package, name)
        except Exception as error:
            if self._served or isinstance(error, LoadError):
                raise
            raise self._failure(error) from None
        if not self._served:
            self._run_here(**self._options)

    def _import_root(self) -> Path:
        """Return the directory that the names of the program's modules are relative to."""
        program, src = self._program, self._directory / "src"
        if program.is_relative_to(src) and program != src and not (src / "__init__.py").exists():
            return src
        inside = [one for one in program.parents if self._directory in one.parents]
        packages = [one for one in inside if (one / "__init__.py").exists()]
        return (packages[-1] if packages else program).parent

    def _execute(self, file: Path, package: list[str], name: str) -> None:
        is_main = file == self._program or name == MAIN
        self._is_importing = True
        if imported := package if is_main or name == "__init__" else [*package, name]:
            importlib.import_module(".".join(imported))
        self._is_importing = False
        if not is_main or (package and ".".join([*package, name]) in sys.modules):
            return
        # As `python FILE` or `python -m` would, so that its functions can be unpickled.
        loader = importlib.machinery.SourceFileLoader(MAIN, str(file))
        spec = importlib.util.spec_from_file_location(MAIN, file, loader=loader)
        assert spec is not None
        module = sys.modules[MAIN] = importlib.util.module_from_spec(spec)
        module.__spec__, module.__package__ = None, ".".join(package)
        loader.exec_module(module)

    def _run_here(
        self,
        *services: Service,
        drain: float = DRAIN_S,
        processes: Processes | None = None,
        **_place: Any,
    ) -> None:
        if self._is_importing:  # Serving now would leave out the package's other modules.
            self._options = {"drain": drain, "processes": processes}
            return
        self._announce(services)
        self._run(*services, host=self._host, drain=drain, processes=processes)

    async def _serve_here(
        self, *services: Service, drain: float = DRAIN_S, **_place: Any
    ) -> Server:
        await asyncio.to_thread(self._announce, services)
        return await self._serve(*services, host=self._host, drain=drain)

    def _announce(self, services: Sequence[Service]) -> None:
        if not (found := services or declared_services()):
            raise LoadError(
                f"{self._program.name} declares no service: it has no @source, @transform, @sink "
                "or @lookup"
            )
        self._served = True
        self._loaded(found)

    def _failure(self, error: Exception) -> LoadError:
        """Describe an error with its stack trace from the project's first frame on."""
        from conveyor_cli.dev.missing_packages import missing_package  # noqa: PLC0415 - slow

        trace = traceback.TracebackException.from_exception(error)
        own = [one for one in trace.stack if is_source(one.filename, self._directory)]
        files = [Path(one.filename) for one in own]
        if isinstance(error, SyntaxError) and error.filename:
            files.append(Path(error.filename))
        if own and (missing := missing_package(error, self._directory)):
            place = f"{files[-1].relative_to(self._directory)}:{own[-1].lineno}"
            return LoadError(f"{place}: {missing}", files)
        del trace.stack[: trace.stack.index(own[0]) if own else None]
        return LoadError("".join(trace.format()).rstrip(), files)


def is_source(file: str, directory: Path) -> bool:
    """Return whether a file is the project's own, and not in a virtual environment inside it."""
    return "site-packages" not in file and Path(file).is_relative_to(directory)
