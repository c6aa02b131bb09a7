"""What a pipeline's log tracks about dead letters that are tables or rows of tables.

Methods block and must be called serially.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from conveyor_sidecar.dead_letters.dead_letter import DeadLetter, read_numbered

ROWS_MAX = 50_000
"""The number of recent rows that are recognized when they are dead-lettered again."""
_SCAN_BYTES = 16 * 1024 * 1024
"""After a restart, the newest segments are read until they add up to this size."""

Numbered = Iterable[tuple[int, DeadLetter]]


class TableSizes:
    """The number of rows of each dead-lettered table, so that counting reads no segment.

    The file has one line per table: its number, a space and its rows. Only counts depend on it, so
    it is not synced, and a table whose line is lost counts as one.

    Args:
        path: The file.
        numbers: The numbers of the log's dead letters.
    """

    def __init__(self, path: Path, numbers: range) -> None:
        self._path = path
        self._rows: dict[int, int] = {}
        for line in path.read_bytes().splitlines(keepends=True) if path.exists() else ():
            number, _, rows = line.removesuffix(b"\n").partition(b" ")
            is_intact = line.endswith(b"\n") and number.isdigit() and rows.isdigit()
            if is_intact and int(number) in numbers:
                self._rows[int(number)] = int(rows)
        if path.exists():
            self._write(self._rows, "w")

    def further_rows(self, is_stored: Callable[[int], bool]) -> int:
        """Return the rows of the stored tables beyond the first of each."""
        # The event loop calls this while the store's thread may add tables, hence the copy.
        return sum([rows - 1 for number, rows in self._rows.copy().items() if is_stored(number)])

    def add(self, letters: Numbered) -> None:
        """Note the tables among newly stored dead letters."""
        if tables := {number: letter.rows for number, letter in letters if letter.rows > 1}:
            self._rows.update(tables)
            self._write(tables, "a")

    def forget(self, first: int) -> None:
        """Drop the tables with numbers below `first`."""
        if min(self._rows, default=first) < first:
            self._rows = {number: rows for number, rows in self._rows.items() if number >= first}
            self._write(self._rows, "w")

    def _write(self, tables: dict[int, int], mode: str) -> None:
        with suppress(OSError), self._path.open(mode) as handle:
            handle.writelines(f"{number} {rows}\n" for number, rows in tables.items())


class RowLetters:
    """Recognizes rows that are already stored.

    A table's bad rows are stored before its other rows are processed. If the sidecar crashes in
    between, the replayed table has the same bad rows again.
    """

    def __init__(self) -> None:
        self._numbers: dict[bytes, int] = {}
        self._is_loaded = False

    def without_stored(
        self,
        letters: Sequence[DeadLetter],
        segments: Sequence[Path],
        is_stored: Callable[[int], bool],
    ) -> Sequence[DeadLetter]:
        """Return the dead letters except for rows that the log still has.

        Args:
            letters: The dead letters to store.
            segments: The log's segments, oldest first.
            is_stored: Returns whether the log still has the dead letter with a number.
        """
        if all(letter.row is None for letter in letters):
            return letters
        if not self._is_loaded:
            found = read_numbered(_newest(segments))
            self.add((number, one) for number, one in found if isinstance(one, DeadLetter))
            self._is_loaded = True
        return [
            letter
            for letter in letters
            if letter.row is None or not is_stored(self._numbers.get(_digest(letter), -1))
        ]

    def add(self, letters: Numbered) -> None:
        """Note the rows among stored dead letters."""
        for number, letter in letters:
            if letter.row is not None:
                self._numbers[_digest(letter)] = number
        if len(self._numbers) > 2 * ROWS_MAX:
            self._numbers = dict(list(self._numbers.items())[-ROWS_MAX:])


def _newest(segments: Sequence[Path]) -> Sequence[Path]:
    first, size = len(segments), 0
    while first and size < _SCAN_BYTES:
        first -= 1
        size += segments[first].stat().st_size
    return segments[first:]


def _digest(letter: DeadLetter) -> bytes:
    """Identify a row by its ID and content, because a recreated pipeline reuses record IDs."""
    place = f"{letter.stage} {letter.incarnation} {letter.lineage} ".encode()
    return blake2b(place + letter.record, digest_size=16).digest()
