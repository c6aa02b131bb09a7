"""The replicated keys and values of one node.

See van Renesse et al., *Efficient reconciliation and flow control for anti-entropy protocols*,
LADIS 2008 (Scuttlebutt). Only the node itself writes, and each write gets the next version. A
replica that is complete up to a version needs only the later writes, oldest first, so a partial
transfer leaves no gap. While a replica catches up, it may see the new value of one key with the old
value of another. Values that must change together belong in one key.

A deleted key remains as a tombstone until its owner discards it. All tombstones up to the *floor*
are then discarded everywhere. Two rules prevent deleted values from reappearing:

1. A replica that had not reached the floor may hold keys whose tombstones are gone. It drops all
its values and starts from scratch.
2. Until it reaches the floor, it accepts updates only from peers that know that floor. Other peers
may still have the deleted keys, and no tombstone would remove them later.

This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

KEY_BYTES_MAX = 128
VALUE_BYTES_MAX = 1_024
VERSION_MAX = 2**32 - 1


class Progress(NamedTuple):
    """How up to date a replica of a node is. Generation 0 means that nothing is known."""

    node_id: int
    generation: int = 0
    heartbeat: int = 0
    version: int = 0
    floor: int = 0


class Entry(NamedTuple):
    """One key with its version. A `value` of None is a tombstone."""

    key: str
    value: str | None
    version: int


class Update(NamedTuple):
    """A node's writes after version `since`, up to and including version `up_to`."""

    node_id: int
    generation: int
    heartbeat: int
    since: int
    up_to: int
    floor: int
    entries: Sequence[Entry] = ()


UPDATE_HEAD_BYTES = 34
ENTRY_HEAD_BYTES = 7


def entry_bytes(entry: Entry) -> int:
    """Return the size of an entry in a packet."""
    return ENTRY_HEAD_BYTES + len(entry.key.encode()) + len((entry.value or "").encode())


def missing_since(have: Progress, other: Progress) -> int | None:
    """Return the version after which `have` needs data from `other`, or None."""
    if have.generation != other.generation:
        return 0 if have.generation < other.generation else None
    if have.version < other.floor and have.floor < other.floor:
        return 0
    if have.version < have.floor and other.floor < have.floor:
        return None
    return have.version if have.version < other.version else None


class NodeValues:
    """The keys of one generation of a node, in version order."""

    __slots__ = ("entries", "floor", "version")

    def __init__(self) -> None:
        self.version = 0
        self.floor = 0
        self.entries: dict[str, Entry] = {}

    def get(self, key: str) -> str | None:
        """Return the value of a key, or None."""
        entry = self.entries.get(key)
        return None if entry is None else entry.value

    def write(self, key: str, value: str | None) -> None:
        """Set or delete a key. Only the owner calls this."""
        self.version += 1
        self._put(Entry(key, value, self.version))

    def forget_deleted(self, up_to: int) -> None:
        """Discard the tombstones up to a version, on all replicas. Only the owner calls this."""
        self.version += 1  # A new version makes peers fetch the new floor.
        self._raise_floor(up_to)

    def since(self, version: int, room: int) -> tuple[int, list[Entry]]:
        """Return the last version covered, and the writes after `version` that fit in `room`."""
        later: list[Entry] = []
        for entry in reversed(self.entries.values()):
            if entry.version <= version:
                break
            later.append(entry)
        later.reverse()
        for count, entry in enumerate(later):
            room -= entry_bytes(entry)
            if room < 0:
                return (later[count - 1].version if count else version), later[:count]
        return self.version, later

    def apply(self, update: Update) -> bool:
        """Apply an update of the same generation, and return whether anything changed."""
        if self.version < update.floor and self.floor < update.floor:
            if update.since:
                return False
            self.entries.clear()
            self.version = 0
        elif self.version < self.floor and update.floor < self.floor:
            return False  # It may contain deleted keys whose tombstones are gone.
        elif not update.since <= self.version < update.up_to:
            return False  # There is a gap, or nothing is new.
        for entry in update.entries:
            if entry.version > self.version:
                self._put(entry)
        self.version = update.up_to
        self._raise_floor(update.floor)
        return True

    def _put(self, entry: Entry) -> None:
        self.entries.pop(entry.key, None)
        self.entries[entry.key] = entry

    def _raise_floor(self, floor: int) -> None:
        if floor > self.floor:
            self.floor = floor
            for entry in list(self.entries.values()):
                if entry.version > floor:
                    break
                if entry.value is None:
                    del self.entries[entry.key]
