"""The deduplication records of a Delta table's sinks, in objects beside its data.

Each version of a stage's records is one object, `_conveyor/STAGE/VERSION.json`; Delta ignores
directories whose names start with an underscore. The table's log names the valid version, in the
same commit as the rows. A version that was never committed is removed once it no longer can be.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run, changed
from conveyor_sdk.errors import Busy

if TYPE_CHECKING:
    from obstore.store import ObjectStore

FOLDER = "_conveyor"
_RANDOM_BITS = 28
"""The random bits of a version, so that concurrent writers of the next version use different
objects.
"""


class Notes(NamedTuple):
    """One version of a stage's deduplication records. Version 0 is empty."""

    version: int
    runs: Sequence[Run]
    """The runs of written record IDs, sorted."""

    def changed(self, changes: Changes) -> Notes:
        """Return the next version, with these changes."""
        count = (self.version >> _RANDOM_BITS) + 1
        version = count << _RANDOM_BITS | secrets.randbits(_RANDOM_BITS)
        return Notes(version, changed(self.runs, changes))


class NotesStore:
    """Reads and writes the deduplication objects of one table. Not thread-safe."""

    def __init__(self, store: ObjectStore) -> None:
        import obstore.exceptions  # noqa: PLC0415 - comes with the extra `delta`

        self._objects = obstore
        self.faults: tuple[type[Exception], ...] = (OSError, obstore.exceptions.BaseError)
        """Raised when the store is unreachable or denies access."""
        self._store = store

    def fingerprint(self, path: str) -> object:
        """Return a value that changes when an object is rewritten; None if it does not exist."""
        try:
            found = self._objects.head(self._store, path)
        except FileNotFoundError:
            return None
        return found["e_tag"], found["last_modified"], found["size"]

    def read(self, stage: str, version: int) -> Notes:
        """Read a version that the table's log names.

        Raises:
            Busy: The version is missing, usually because a newer one has replaced it.
            OSError: The store is unavailable.
        """
        if not version:
            return Notes(0, [])
        try:
            data = bytes(self._objects.get(self._store, _path(stage, version)).bytes())
        except FileNotFoundError as error:
            raise Busy(
                f"the table's deduplication record {_path(stage, version)} is missing. Another"
                f" process may have just replaced it; if this persists, restore {FOLDER}/",
                after=0.1,
            ) from error
        return Notes(
            version, [Run(int(first, 16), int(end, 16)) for first, end in json.loads(data)]
        )

    def write(self, stage: str, notes: Notes) -> None:
        """Store a version. This must precede the commit of its rows."""
        runs = [(f"{run.first:x}", f"{run.next:x}") for run in notes.runs]
        self._objects.put(self._store, _path(stage, notes.version), json.dumps(runs).encode())

    def tidy(self, stage: str, version: int) -> None:
        """Remove the versions that can no longer be committed, now that the log names `version`.

        Failures are ignored, because leftover versions are harmless.
        """
        with suppress(*self.faults):
            found = self._objects.list(self._store, f"{FOLDER}/{stage}")
            names = [str(one["path"]).rpartition("/")[2] for some in found for one in some]
            known = [int(name.removesuffix(".json")) for name in names if name[0].isdecimal()]
            for one in known:
                if one != version and one >> _RANDOM_BITS <= version >> _RANDOM_BITS:
                    self.remove(stage, one)

    def remove(self, stage: str, version: int) -> None:
        """Remove an obsolete version, ignoring failures."""
        with suppress(*self.faults):
            self._objects.delete(self._store, _path(stage, version))


def _path(stage: str, version: int) -> str:
    return f"{FOLDER}/{stage}/{version}.json"
