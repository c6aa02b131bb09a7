"""Storage IDs: the names under which stages keep their data.

A stage's storage ID starts out as its ID. It stays the same when the stage is renamed, so nothing
in a service's database has to move. It has two parts, `IDENTITY[+GENERATION]`:

* The identity goes into record IDs and dead letters. A stage that reuses the ID of a renamed one
  gets a new identity, such as `count.41`.
* The generation changes when the state is reset, as in `count+57`. Calls carry the whole storage
  ID, so the service finds an empty state, while downstream stages see the same record IDs.

Neither `.` nor `+` can occur in a stage ID. The numbers are revisions of the routers' state.
"""

from collections.abc import Mapping


def storage_id(storage_ids: Mapping[str, str], stage: str) -> str:
    """Return the storage ID of a stage, given its pipeline's `storage_ids`."""
    return storage_ids.get(stage, stage)


def identity(storage_ids: Mapping[str, str], stage: str) -> str:
    """Return the name of a stage in record IDs and dead letters."""
    return storage_id(storage_ids, stage).partition("+")[0]


def after_reset(storage_ids: Mapping[str, str], stage: str, revision: int) -> str:
    """Return a storage ID with the stage's identity under which nothing is stored."""
    return f"{identity(storage_ids, stage)}+{revision}"


def unused(stage: str, revision: int) -> str:
    """Return a storage ID with a new identity, for the next stage that takes this ID."""
    return f"{stage}.{revision}"
