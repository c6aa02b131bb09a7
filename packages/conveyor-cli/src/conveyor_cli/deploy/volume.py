"""The persistent data of a deployed project, and the record of where its state came from."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path

from conveyor_cli.errors import CommandFailed
from conveyor_grpc.identity.files import write_whole

CONTAINER_DATA = "/var/lib/conveyor"
PARTS = PROJECT, SIDECAR, CONNECTORS, RECORDS = "project", "sidecar", "connectors", "deployment"
"""The subdirectories, each of which may be a file system of its own."""
BACKUP, PIPELINES = "routers.backup", "pipelines.json"
"""Files in `RECORDS`: the imported state of the routers, and the pipelines that were applied."""
APPLIED = "manifests.sha256"
"""A file in `RECORDS` that is empty while manifests wait to be applied."""


class Phase(StrEnum):
    """How far the first start has come."""

    NEW = "new"
    IMPORTING = "importing"
    IMPORTED = "imported"
    RESTORING = "restoring"
    SKIPPED = "skipped"
    """The operator chose to start without imported state."""
    STARTED = "started"
    """The routers have had the project's pipelines."""


class Volume:
    """The data directory of a deployed project."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.records = path / RECORDS

    @property
    def phase(self) -> Phase:
        """The recorded phase."""
        return Phase(self.read("phase") or Phase.NEW)

    def enter(self, phase: Phase) -> None:
        """Record a phase durably."""
        self.write("phase", phase)

    def read(self, name: str) -> str:
        """Return a record, or an empty string if it was never written."""
        file = self.records / name
        return file.read_text() if file.exists() else ""

    def write(self, name: str, text: str) -> None:
        """Replace a record atomically."""
        write_whole(self.records / name, text.encode())

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create the subdirectories, and wait until no other command uses the volume.

        Raises:
            CommandFailed: A file cannot be read or written within the context.
        """
        try:
            for part in PARTS:
                (self.path / part).mkdir(exist_ok=True)
            with (self.records / "lock").open("a") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                yield
        except OSError as error:
            raise CommandFailed(
                f"cannot use {error.filename or self.path}: {error.strerror}",
                next_move="check --data, the free space, and that you are the deployment's user",
            ) from None
