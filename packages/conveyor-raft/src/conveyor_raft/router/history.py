"""Bounded histories of recent changes, which watchers use to catch up.

Both are derived from the log and are not part of snapshots. `History` lists every change, for
display. `Touched` lists each changed object once, for code that re-reads the state.
"""

from __future__ import annotations

import bisect
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice, takewhile

from conveyor_raft.router.keys import Key, Table

HISTORY_MAX = 4_096
"""The number of changes kept. A watcher with an older revision must list everything."""
TOUCHED_MAX = 65_536
"""The number of touched objects kept. A reader with an older revision re-reads everything."""

Subject = tuple[Table, Key]
"""A service, a sidecar, a manifest, or a pipeline with all its records."""


@dataclass(frozen=True, slots=True)
class Change:
    """The creation, replacement or deletion of one record by the entry at `revision`."""

    revision: int
    timestamp_ms: int
    table: Table
    key: Key
    created: bool
    dropped: bool
    reason: str = ""
    listed_as: tuple[str, str, Mapping[str, str]] | None = field(default=None, compare=False)
    """A service's previous namespace, name and labels, which decide who sees its removal."""


@dataclass(slots=True)
class History:
    """The most recent changes, oldest first."""

    _changes: deque[Change] = field(default_factory=deque)
    _known_from: int = 0

    def newest(self, count: int) -> Sequence[Change]:
        """Return the last `count` changes, newest first."""
        return tuple(islice(reversed(self._changes), count))

    def since(self, revision: int) -> Sequence[Change] | None:
        """Return the changes after a revision, or None if the revision is too old."""
        if revision < self._known_from:
            return None
        start = bisect.bisect_right(self._changes, revision, key=lambda change: change.revision)
        return [self._changes[index] for index in range(start, len(self._changes))]

    def remember(self, change: Change) -> None:
        """Append a change."""
        self._changes.append(change)
        while len(self._changes) > HISTORY_MAX:
            # Evict whole revisions, because a partial one would hide changes.
            self._known_from = self._changes[0].revision
            while self._changes and self._changes[0].revision == self._known_from:
                self._changes.popleft()

    def begin(self, revision: int) -> None:
        """Discard the history, so that watchers of earlier revisions list everything again."""
        self._changes.clear()
        self._known_from = revision


@dataclass(slots=True)
class Touched:
    """The recently changed objects, each with the revision of its last change."""

    _revisions: dict[Subject, int] = field(default_factory=dict)
    """Oldest first."""
    _known_from: int = 0

    def since(self, revision: int) -> Sequence[Subject] | None:
        """Return the objects changed after a revision, newest first, or None if it is too old."""
        if revision < self._known_from:
            return None
        newer = takewhile(lambda row: row[1] > revision, reversed(self._revisions.items()))
        return [subject for subject, _ in newer]

    def touch(self, subject: Subject, revision: int) -> None:
        """Record that an object changed in the latest revision."""
        self._revisions.pop(subject, None)
        self._revisions[subject] = revision
        if len(self._revisions) > TOUCHED_MAX:
            self._known_from = self._revisions.pop(next(iter(self._revisions)))

    def begin(self, revision: int) -> None:
        """Discard the history before `revision`."""
        self._revisions.clear()
        self._known_from = revision
