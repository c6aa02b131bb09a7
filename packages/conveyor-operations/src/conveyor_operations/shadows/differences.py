"""Decode a mismatch and list the fields in which its two outcomes differ."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import zip_longest
from typing import NamedTuple

from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_operations.shadows.fields import (
    PAYLOAD,
    Fields,
    Path,
    column_types,
    path_name,
    rows_in,
)
from conveyor_operations.taps import MASK

_OPAQUE = frozenset({PAYLOAD, "@error", "@route"})
"""Values that may quote any field, and so are hidden whenever one is."""
_Pair = tuple[int | None, int | None]


class FieldDifference(NamedTuple):
    """One field's two values, where None means absent.

    Attributes:
        output: Which output or row has the field, if there are several.
    """

    path: Path
    stable: str | None
    shadow: str | None
    output: str = ""


@dataclass(frozen=True, slots=True)
class Differ:
    """Compares outcomes.

    Attributes:
        ignore: Fields that may differ, as dotted paths. They include everything below them.
        mask: Fields whose values are hidden: names at any depth, or dotted paths.
    """

    ignore: frozenset[str] = frozenset()
    mask: frozenset[str] = frozenset()

    def differences(self, mismatch: wire.Mismatch) -> list[FieldDifference]:
        """Return the differences, of which equivalent outcomes have none.

        Raises:
            UnreadableTableError: An output is a table that cannot be read.
        """
        stable, shadow, is_table = mismatch.stable, mismatch.shadow, bool(mismatch.rows)
        found = list(self._changes(_summary(stable, is_table), _summary(shadow, is_table), ""))
        if stable.error or shadow.error or not (is_table or (stable.outputs and shadow.outputs)):
            return found
        rejected = set(stable.rejected_rows)
        for row in sorted(rejected.symmetric_difference(shadow.rejected_rows)):
            words = ("rejected", "accepted") if row in rejected else ("accepted", "rejected")
            found.append(FieldDifference(("@outcome",), *words, f"input row {row}"))
        ours, theirs = self._rows(stable), self._rows(shadow)
        our_types, their_types = _schema(stable), _schema(shadow)
        for path in sorted(our_types.keys() & their_types.keys()):
            if not _is_listed(path[1:], self.ignore):
                found += self._changes({path: our_types[path]}, {path: their_types[path]}, "")
        return [*found, *self._outputs(ours, theirs, is_table or bool(our_types))]

    def _rows(self, outcome: wire.ShadowOutcome) -> list[Fields]:
        return [
            {path: value for path, value in row.items() if not _is_listed(path, self.ignore)}
            for record, route in zip(outcome.outputs, outcome.routes, strict=True)
            for row in rows_in(record, route)
        ]

    def _outputs(
        self, ours: list[Fields], theirs: list[Fields], is_table: bool
    ) -> Iterator[FieldDifference]:
        key = _identifying_field(ours, theirs) if is_table else None
        in_order = zip_longest(range(len(ours)), range(len(theirs)))
        for left, right in _unequal_rows(ours, theirs, key) if is_table else in_order:
            stable = None if left is None else ours[left]
            shadow = None if right is None else theirs[right]
            row = stable or shadow or {}
            name = f"#{right if left is None else left}"
            if key is not None and self._shown(key, row[key]) != MASK:
                name = f"{path_name(key)}={row[key]}"
            elif not is_table and len(ours) == len(theirs) == 1:
                name = ""
            if stable is not None and shadow is not None:
                yield from self._changes(stable, shadow, name)
            else:
                text = ", ".join(f"{path_name(at)}={self._shown(at, row[at])}" for at in row)
                old, new = (None, text) if stable is None else (text, None)
                yield FieldDifference(("@output",), old, new, name)

    def _changes(self, stable: Fields, shadow: Fields, output: str) -> Iterator[FieldDifference]:
        for path in stable | shadow:
            old, new = stable.get(path), shadow.get(path)
            if old != new and not _is_listed(path, self.ignore):
                yield FieldDifference(path, self._shown(path, old), self._shown(path, new), output)

    def _shown(self, path: Path, value: str | None) -> str | None:
        if value is None or not self.mask:
            return value
        hidden = path[-1] in _OPAQUE or self.mask.intersection(path) or _is_listed(path, self.mask)
        return MASK if hidden else value


def affected_rows(mismatch: wire.Mismatch, differences: Collection[FieldDifference]) -> int:
    """Return how many input records count as different: for a table, at most all its rows."""
    rows, outputs = mismatch.rows or 1, {one.output for one in differences}
    # A row that only one version rejected also appears as a missing output.
    paths = Counter(one.path for one in differences)
    twice = min(paths["@outcome",], paths["@output",])
    return rows if "" in outputs else min(rows, len(outputs) - twice)


@lru_cache(maxsize=4_096)
def _is_listed(path: Path, names: frozenset[str]) -> bool:
    return any(
        path_name(path[: end + 1], indexes=indexes) in names
        for end in range(len(path))
        for indexes in (False, True)
    )


def _summary(outcome: wire.ShadowOutcome, is_table: bool) -> Fields:
    if outcome.error:
        word = "rejected" if outcome.rejected else "failed"
        return {("@outcome",): word, ("@error",): outcome.error}
    return {("@outcome",): "emitted" if outcome.outputs or is_table else "filtered"}


def _schema(outcome: wire.ShadowOutcome) -> Fields:
    tables = [column_types(one) for one in outcome.outputs if one.HasField("table")]
    return {path: name for types in tables for path, name in types.items()}


def _identifying_field(ours: list[Fields], theirs: list[Fields]) -> Path | None:
    """Return the field that is unique on both sides and pairs the most rows, at least half."""
    best, most = None, max(0, min(len(ours), len(theirs)) - 1) // 2
    for path in ours[0] if ours else ():
        left, right = ({row[path] for row in rows if path in row} for rows in (ours, theirs))
        if (len(left), len(right)) == (len(ours), len(theirs)) and len(left & right) > most:
            best, most = path, len(left & right)
    return best


def _unequal_rows(ours: list[Fields], theirs: list[Fields], key: Path | None) -> list[_Pair]:
    """Pair rows by the key. Without one, equal rows cancel out and the rest pair up in order."""
    if key is None:
        _, left, right = _join(ours, theirs, lambda row: frozenset(row.items()))
        return list(zip_longest(left, right))
    pairs, left, right = _join(ours, theirs, lambda row: row[key])
    changed = [(old, new) for old, new in pairs if ours[old] != theirs[new]]
    return [*changed, *((one, None) for one in left), *((None, one) for one in right)]


def _join(
    ours: list[Fields], theirs: list[Fields], by: Callable[[Fields], Hashable]
) -> tuple[list[tuple[int, int]], list[int], list[int]]:
    """Return the indexes of matching rows, and of those that remain on each side."""
    unused: defaultdict[Hashable, deque[int]] = defaultdict(deque)
    for index, row in enumerate(theirs):
        unused[by(row)].append(index)
    pairs, left = [], []
    for index, row in enumerate(ours):
        if partners := unused.get(by(row)):
            pairs.append((index, partners.popleft()))
        else:
            left.append(index)
    return pairs, left, sorted(index for rest in unused.values() for index in rest)
