"""Runs a stage in a real worker process, which can be killed."""

from __future__ import annotations

import inspect
import os
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from conveyor_connectors.connector import Connector
from conveyor_connectors.host.launch import COMMAND, WorkerSpec
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.processes import clean_environment

_VALIDATE = """
import sys, pkgutil
pkgutil.resolve_name(sys.argv[1]).model_json_schema()
print(*{name.partition(".")[0] for name in sys.modules})
"""


def _located(model: type[Connector], policy: Policy) -> tuple[str, dict[str, str]]:
    """Return a class as `module:name`, and an environment in which a new process can import it."""
    file = Path(inspect.getfile(model)).resolve()
    root, parts = file.parent, [] if file.stem == "__init__" else [file.stem]
    while (root / "__init__.py").exists():
        root, parts = root.parent, [root.name, *parts]
    environment = clean_environment(policy)
    paths = [environment.get("PYTHONPATH"), str(root)]
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return f"{'.'.join(parts)}:{model.__qualname__}", environment


def modules_imported_by_validation(model: type[Connector], timeout: float) -> set[str]:
    """Return the top-level modules that a new process imports for a model and its schema."""
    name, environment = _located(model, Policy())
    command = [sys.executable, "-P", "-c", _VALIDATE, name]
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert done.returncode == 0, f"cannot import {name}: {done.stderr}"
    return set(done.stdout.split())


class WorkerProcess:
    """A worker with one stage. Its log goes to the test's standard error.

    Attributes:
        address: Where it listens.
        process: The process.
    """

    def __init__(self, model: type[Connector], spec: WorkerSpec, stdout: Path) -> None:
        name, environment = _located(model, spec.policy)
        entry = f"{model.connector_type.name}.{model.connector_type.kind}={name}"
        self.address = f"unix:{spec.socket}"
        self._socket = Path(spec.socket)
        with stdout.open("ab") as output:
            self.process = subprocess.Popen(
                COMMAND, stdin=subprocess.PIPE, stdout=output, env=environment
            )
        assert self.process.stdin is not None
        self.process.stdin.write(replace(spec, connectors=(entry,)).line())
        self.process.stdin.flush()

    def is_listening(self) -> bool:
        """Return whether the worker has started."""
        assert self.process.poll() is None, f"the worker exited with {self.process.returncode}"
        return self._socket.exists()

    def kill(self) -> None:
        """Send SIGKILL, unless the process has exited, and wait for it."""
        self.process.kill()
        self.process.wait()
        assert self.process.stdin is not None
        with suppress(OSError):
            self.process.stdin.close()
