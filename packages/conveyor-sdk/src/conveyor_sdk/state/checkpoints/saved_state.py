"""Reads and replaces a stage's whole state while the stage is paused and drained.

Each call is a separate transaction, so other users of the database wait only milliseconds. Restored
entries are staged under another name, and replace the old state atomically once all have arrived.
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
"""The limit on the total size of one response. A response always has at least one entry."""
ENTRIES_AT_ONCE = 500
"""The number of entries per query. Entries that do not fit are read again for the next response."""
_ASIDE = " (put aside)"
"""The suffix of the stage name for staged entries. No real stage has such a name."""
_SAVED = f"FROM {STATE} WHERE stage = ? AND name != '{SEEKS}'"
_COUNT = f"SELECT count(*) {_SAVED}"
_DELETE = f"DELETE FROM {STATE} WHERE stage = ?"  # noqa: S608
_MOVE = f"UPDATE {STATE} SET stage = ? WHERE stage = ?"  # noqa: S608


class SavedEntry(NamedTuple):
    """One entry of the state table, without its stage."""

    name: str
    key: str
    start: int
    until: int
    value: str


Fields = tuple[str, str, int, int, str]
"""The fields of a `SavedEntry`."""
E = TypeVar("E", SavedEntry, Change)
Place = tuple[()] | tuple[str, str, int]
"""The name, key and start of an entry. The empty tuple precedes all entries."""


class IncompleteState(Exception):  # noqa: N818 - internal signal
    """The number of staged entries is wrong, or the state changed during the restore."""


def read(
    transaction: SqlTransaction, stage: str, after: SavedEntry | None = None
) -> Sequence[SavedEntry]:
    """Return the next page of a stage's entries, in order. An empty page is the end.

    Changes made after the latest mark may be missing.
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
    """Like `read`, but return only the changes since a mark; see `changes.read`."""
    return _that_fit(
        lambda place, most: changes.read(transaction, stage, since, place, most), after
    )


def _that_fit(some: Callable[[Place, int], Sequence[E]], after: SavedEntry | None) -> Sequence[E]:
    """Return as many entries as fit in one response.

    Args:
        some: Returns up to a given number of entries after a given place.
        after: The last entry already returned, or None to start with the first.
    """
    taken: list[E] = []
    place: Place = () if after is None else after[:3]
    characters = 0
    while len(taken) < ENTRIES_MAX:
        # The queries grow gradually, because one chunk of an operator can fill a response.
        most = min(4 * len(taken) + 4, ENTRIES_AT_ONCE, ENTRIES_MAX - len(taken))
        found = some(place, most)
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
    """Stage entries for a restore. With `first`, discard previously staged entries."""
    transaction.take_state(stage)
    if first:
        transaction.execute(_DELETE, (stage + _ASIDE,))
    aside = (stage + _ASIDE,)
    transaction.execute_each(PUT, [aside + entry for entry in entries])


def replace(transaction: SqlTransaction, stage: str, total: int, mark: str = "") -> None:
    """Replace the state with the staged entries. This is idempotent.

    Args:
        transaction: A transaction that is used for nothing else.
        stage: The stage's name, qualified by its pipeline.
        total: The expected number of staged entries.
        mark: The mark of the restored state; see `changes.py`.

    Raises:
        IncompleteState: The number of staged entries differs from `total`.
    """
    transaction.fence_calls(stage)
    ((aside,),) = transaction.execute(_COUNT, (stage + _ASIDE,))
    if not aside:
        ((known,),) = transaction.execute(_COUNT, (stage,))
        if known == total:  # This is a retry after a lost response.
            _keep_watermark(transaction, stage)
            return
    if aside != total:
        raise IncompleteState(f"{aside} of {total} entries have arrived")
    changes.begin_anew(transaction, stage)
    transaction.execute(_DELETE, (stage,))
    transaction.execute(_MOVE, (stage, stage + _ASIDE))
    _keep_watermark(transaction, stage)
    if mark:
        changes.mark(transaction, stage, mark, ())


def replace_changes(transaction: SqlTransaction, stage: str, total: int, since: str) -> None:
    """Roll the state back to a mark, replacing only the changed entries. This is idempotent.

    Args:
        transaction: A transaction that is used for nothing else.
        stage: The stage's name, qualified by its pipeline.
        total: The expected number of staged entries: those that existed at the mark and have
            changed since.
        since: The mark.

    Raises:
        IncompleteState: The number of staged entries differs from `total`, or the state has changed
            since the caller asked what differs.
        UnknownMoment: The mark is unknown.
    """
    transaction.fence_calls(stage)
    changed, values = changes.condition(transaction, stage, since)
    ((aside,),) = transaction.execute(_COUNT, (stage + _ASIDE,))
    if not aside and not changes.read(transaction, stage, since, (), 1):
        _keep_watermark(transaction, stage)
        return  # Nothing differs, or this is a retry after a lost response.
    if aside != total:
        raise IncompleteState(f"{aside} of {total} entries have arrived")
    latest = changes.latest(transaction, stage)
    if latest != since and changes.read(transaction, stage, latest, (), 1):
        raise IncompleteState(
            f"the state of {stage} changed during the restore and was not replaced; repeat the "
            "restore"
        )
    transaction.execute(f"{_DELETE} AND {changed}", (stage, *values))
    transaction.execute(_MOVE, (stage, stage + _ASIDE))
    _keep_watermark(transaction, stage)
    changes.repeat(transaction, stage, since)


def _keep_watermark(transaction: SqlTransaction, stage: str) -> None:
    """Make the next call use the restored watermark, regardless of earlier seeks."""
    transaction.execute(PUT, (stage, SEEKS, "", 0, FOREVER, ""))
