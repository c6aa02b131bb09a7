"""The low-water mark: a compact summary of the decisions on pruned epochs.

A node that returns after a week asks about its last epoch and must get the same verdict as all
other nodes. Committed epochs are mostly consecutive, so years of them compress to a few runs. An
epoch below the mark that is in no run was aborted.

Epochs are pruned in two steps. Epochs below `closed` accept no new decisions. For epochs below
`resolved`, the verdict in the mark is final.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from conveyor_control.core.json_object import JsonObject
from conveyor_control.errors import UnreadableObject

RUNS_MAX = 10_000
"""The maximum number of runs. The oldest are dropped, which advances `known_from`."""


class CommittedRun(NamedTuple):
    """The epochs from `first` to `last`, all committed in the same attempt number."""

    first: int
    last: int
    attempt: int


class LowWaterMark(NamedTuple):
    """The verdicts on all pruned epochs. The mark only advances."""

    closed: int = 0
    resolved: int = 0
    known_from: int = 0
    committed: tuple[CommittedRun, ...] = ()

    def committed_attempt(self, epoch: int) -> int | None:
        """Return the attempt in which an epoch was committed, or None if it is in no run."""
        place = bisect_right(self.committed, epoch, key=attrgetter("first"))
        if place and epoch <= self.committed[place - 1].last:
            return self.committed[place - 1].attempt
        return None

    def close(self, before: int, commits: Iterable[tuple[int, int]]) -> LowWaterMark:
        """Close the epochs below `before`. `commits` has their `(epoch, attempt)` commits."""
        return self._with(commits)._replace(closed=max(before, self.closed))

    def resolve(self, commits: Iterable[tuple[int, int]]) -> LowWaterMark:
        """Finalise the verdicts on all closed epochs."""
        return self._with(commits)._replace(resolved=self.closed)

    def _with(self, commits: Iterable[tuple[int, int]]) -> LowWaterMark:
        new = {
            CommittedRun(epoch, epoch, attempt)
            for epoch, attempt in commits
            if epoch >= self.resolved and self.committed_attempt(epoch) is None
        }
        runs: list[CommittedRun] = []
        for run in sorted(new.union(self.committed)):
            last = runs[-1] if runs else None
            if last and run.first == last.last + 1 and run.attempt == last.attempt:
                runs[-1] = last._replace(last=run.last)
            else:
                runs.append(run)
        forgotten = runs[:-RUNS_MAX]
        known_from = forgotten[-1].last + 1 if forgotten else self.known_from
        return self._replace(committed=tuple(runs[-RUNS_MAX:]), known_from=known_from)

    def encode(self, writer: str) -> bytes:
        """Serialise the mark. `writer` distinguishes equal marks of two writers."""
        return json.dumps({**self._asdict(), "writer": writer}, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, body: bytes, where: str) -> LowWaterMark:
        """Parse a stored mark.

        Raises:
            UnreadableObject: The object is damaged or foreign.
        """
        found = JsonObject(body, where)
        runs = found.items("committed")
        if not all(
            isinstance(run, list) and len(run) == 3 and all(type(part) is int for part in run)
            for run in runs
        ):
            raise UnreadableObject(f"{where}: 'committed' is not a list of [first, last, attempt]")
        return cls(
            found.integer("closed"),
            found.integer("resolved"),
            found.integer("known_from"),
            tuple(CommittedRun(*run) for run in runs),
        )
