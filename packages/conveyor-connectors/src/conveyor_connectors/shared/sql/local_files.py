"""What the databases in a local file share."""

from __future__ import annotations

import os
from pathlib import Path

from conveyor_connectors.connector import Finding
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.sql.dialect import Backend
from conveyor_sdk import Busy


class FileBackend(Backend):
    """A database file. A link can change, so the policy is asked whenever the file is opened."""

    def __init__(self, path: str, policy: Policy, *, writes: bool) -> None:
        self.path, self.label = Path(path).absolute(), path
        self._allowed = policy.writable if writes else policy.readable
        self._allowed(self.path)

    def existing(self) -> Path:
        """Return the file's real path, for reading."""
        if not (path := self._allowed(self.path)).is_file():
            raise Busy(f"the database file {path} does not exist; check path")
        return path

    def prepared(self) -> Path:
        """Return the file's real path for writing, and create its directory."""
        path = self._allowed(self.path)
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise Busy(f"cannot create the directory {path.parent}: {error.strerror}") from None
        return path

    def write_access(self) -> Finding:
        """Check that the file and its journal can be written."""
        path = self._allowed(self.path)
        directory = next(one for one in path.parents if one.exists())
        for one in (directory, path):
            if one.exists() and not os.access(one, os.W_OK):
                remedy = f"give the connector host's user write access to {one}"
                return Finding("file", "error", f"{one} is not writable", remedy)
        return Finding("file", "ok", f"{path} is writable")
