"""The columns of the CSV and Parquet objects of each name, kept in the object store.

Readers combine the objects of one name, often by position, so all of them need one column order:
across calls, restarts and instances. Each name has a small object of its own, which keeps the
manifest bounded. Columns are only ever appended, by a conditional write before the commit. A commit
that then fails leaves at worst a column that is empty.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

from conveyor_sdk.destinations.objects.manifest import OWN
from conveyor_sdk.destinations.objects.store import ObjectStore

Columns = dict[str, Any]
"""The columns in order, each with its Parquet type or None."""

DIRECTORY = f"{OWN}/columns"
_CACHED_MAX = 10_000


class StoredColumns:
    """Reads and extends the columns of names. Methods raise `OSError` as the store does."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._cached: dict[str, tuple[Columns, str | None]] = {}

    def refresh(self, *, others_wrote: bool) -> None:
        """Start a transaction; drop the cache if it may be stale, or is too large."""
        if others_wrote or len(self._cached) > _CACHED_MAX:
            self._cached.clear()

    def of(self, name: str) -> Columns:
        """Return the columns of a name; the caller must not change them."""
        if name not in self._cached:
            found = self._store.read(_key(name))
            try:
                columns = {} if found is None else dict(json.loads(found[0])["columns"])
            except (ValueError, KeyError, TypeError) as error:
                raise OSError(
                    f"{_key(name)}, which has the columns of {name}, cannot be read: {error!r}."
                    " Restore it, or remove it to start a new column order"
                ) from error
            self._cached[name] = columns, None if found is None else found[1]
        return self._cached[name][0]

    def extend(self, name: str, columns: Columns) -> bool:
        """Store the columns of a name; return False if another process has changed them."""
        if columns == self.of(name):
            return True
        _, version = self._cached.pop(name)
        data = json.dumps({"name": name, "columns": columns}).encode()
        return self._store.replace(_key(name), data, version)


def _key(name: str) -> str:
    return f"{DIRECTORY}/{hashlib.sha256(name.encode()).hexdigest()[:32]}"
