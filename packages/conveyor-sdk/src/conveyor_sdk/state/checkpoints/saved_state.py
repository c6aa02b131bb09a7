"""The whole state of a stage, as a checkpoint reads and replaces it while the stage rests.

Each call is a transaction of its own, so whoever shares the database waits for milliseconds. What
is written is put aside, and takes the place of the old state at once when all of it is there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import PUT, SEEKS, STATE
from conveyor_sdk.state.checkpoints import changes
from conveyor_sdk.state.checkpoints.changes import Change

ENTRIES_MAX = 5_000
CHARACTERS_MAX = 1_000_000
"""Of the values of one answer together; one is returned, however long it is."""
ENTRIES_AT_ONCE = 500
"""So many are read at a time: those that have no room are read again for the next answer."""
_ASIDE = " (put aside)"
"""Behind a stage's name; no stage is called so."""
_SAVED = f"FROM {STATE} WHERE stage = ? AND name != '{SEEKS}'"
_COUNT = f"SELECT count(*) {_SAVED}"
_DELETE = f"DELETE FROM {STATE} WHERE stage = ?"  # noqa: S608
_MOVE = f"UPDATE {STATE} SET stage = ? WHERE stage = ?"  # noqa: S608


class SavedEntry(NamedTuple):
    """One entry of the table; see `entries`."""

    name: str
    key: str
    start: int
    until: int
    value: str


Fields = tuple[str, str, int, int, str]
"""Those of a `SavedEntry`."""
E = TypeVar("E", SavedEntry, Change)
Place = tuple[()] | tuple[str, str, int]
"""Name, key and start of an entry; empty: before all."""


class IncompleteState(Exception):  # noqa: N818 - says what is the matter
    """Fewer entries were put aside than there should be, or more."""


def read(
    transaction: SqlTransaction, stage: str, after: SavedEntry | None = None
) -> Sequence[SavedEntry]:
    """Return entries of a stage in order, from behind one of them on; none: that was all.

    What has changed since the latest moment that was marked may be missing.
    """
    transaction.take_state(stage)

    def some(place: Place, most: int) -> Sequence[SavedEntry]:
        behind = "AND (name, key, start) > (?, ?, ?)" if place else ""
        found = transaction.read_state(
            f"SELECT name, key, start, until, value {_SAVED}"
            f" {behind} ORDER BY name, key, start LIMIT ?",
            (stage, *place, most),
        )
        return [SavedEntry(*row) for row in found]

    return _that_fit(some, after)


def read_changes(
    transaction: SqlTransaction, stage: str, since: str, after: SavedEntry | None = None
) -> Sequence[Change]:
    """Return what has changed since a moment, in the same way; see `changes.read`."""
    return _that_fit(
        lambda place, most: changes.read(transaction, stage, since, place, most), after
    )


def _that_fit(some: Callable[[Place, int], Sequence[E]], after: SavedEntry | None) -> Sequence[E]:
    """Return as many entries as one answer has room for.

    Args:
        some: Returns at most so many that come behind a place.
        after: Begin behind this one; None: with the first.
    """
    taken: list[E] = []
    place: Place = () if after is None else after[:3]
    characters = 0
    while len(taken) < ENTRIES_MAX:
        found = some(place, min(ENTRIES_AT_ONCE, ENTRIES_MAX - len(taken)))
        if not found:
            break
        for entry in found:
            characters += len(entry.value or "") + len(entry.key)
            if taken and characters > CHARACTERS_MAX:
                return taken
            taken.append(entry)
        place = found[-1][:3]
    return taken


def put_aside(
    transaction: SqlTransaction, stage: str, entries: Sequence[Fields], *, first: bool
) -> None:
    """Write entries beside the state of a stage; the first of them without those of before."""
    transaction.take_state(stage)
    if first:
        transaction.execute(_DELETE, (stage + _ASIDE,))
    aside = (stage + _ASIDE,)
    transaction.execute_each(PUT, [aside + entry for entry in entries])


def replace(transaction: SqlTransaction, stage: str, total: int, mark: str = "") -> None:
    """Have what was put aside take the place of the state. It may be asked for once more.

    Args:
        transaction: That has nothing else to do.
        stage: With its pipeline.
        total: So many entries were put aside.
        mark: Of the moment at which the state was like this; see `changes`.

    Raises:
        IncompleteState: It has not so many entries.
    """
    transaction.fence_calls(stage)
    ((aside,),) = transaction.execute(_COUNT, (stage + _ASIDE,))
    if not aside:
        ((known,),) = transaction.execute(_COUNT, (stage,))
        if known == total:  # this was done, and the answer was lost
            _keep_watermark(transaction, stage)
            return
    if aside != total:
        raise IncompleteState(f"{aside} entries have arrived of {total}")
    changes.begin_anew(transaction, stage)
    transaction.execute(_DELETE, (stage,))
    transaction.execute(_MOVE, (stage, stage + _ASIDE))
    _keep_watermark(transaction, stage)
    if mark:
        changes.mark(transaction, stage, mark, ())


def replace_changes(transaction: SqlTransaction, stage: str, total: int, since: str) -> None:
    """Have what was put aside take the place of what has changed since a moment, and of no more.

    So a state goes back to that moment. It may be asked for once more.

    Args:
        transaction: That has nothing else to do.
        stage: With its pipeline.
        total: So many entries were put aside: those of that moment that have changed since.
        since: The moment.

    Raises:
        IncompleteState: It has not so many entries; or more has changed since a later moment, at
            which the caller has asked what differs.
        UnknownMoment: Nobody knows what has changed.
    """
    transaction.fence_calls(stage)
    changed, values = changes.condition(transaction, stage, since)
    ((aside,),) = transaction.execute(_COUNT, (stage + _ASIDE,))
    if not aside and not changes.read(transaction, stage, since, (), 1):
        _keep_watermark(transaction, stage)
        return  # nothing differs, or this was done and the answer was lost
    if aside != total:
        raise IncompleteState(f"{aside} entries have arrived of {total}")
    latest = changes.latest(transaction, stage)
    if latest != since and changes.read(transaction, stage, latest, (), 1):
        raise IncompleteState(
            f"the state of {stage} has changed while it was restored, and is left as it is:"
            " repeat the restore"
        )
    transaction.execute(f"{_DELETE} AND {changed}", (stage, *values))
    transaction.execute(_MOVE, (stage, stage + _ASIDE))
    _keep_watermark(transaction, stage)
    changes.repeat(transaction, stage, since)


def _keep_watermark(transaction: SqlTransaction, stage: str) -> None:
    """Have the next call take the restored watermark, whatever seeks there were until then."""
    transaction.execute(PUT, (stage, SEEKS, "", 0, FOREVER, ""))
