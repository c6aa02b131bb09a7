"""Records which dead letters have been removed or sent for a redrive.

An entry cannot be deleted from the middle of a segment, so removal is recorded as a mark, and the
segment is deleted once all its entries are marked. A redrive also marks dead letters before it
sends them. If it is interrupted, the next redrive reuses their replay ID, so that receivers can
deduplicate.

The file `marks` has one line per mark: the CRC-32 of the rest of the line in 8 hexadecimal digits,
a space, and the JSON `{"letters": [[first, last], …]}`, with `"replay": id` for sent dead letters.
A line torn by a crash is truncated; every confirmed mark had already been synced.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Iterable
from pathlib import Path

from conveyor_sidecar.identity import sync_directory

_COMPACT_LINES = 1_000


class Marks:
    """The marks of one pipeline's dead letters. Methods block and must be called serially.

    Attributes:
        gone: The numbers of the removed dead letters.
        replays: The replay ID of each dead letter that was sent for a redrive.
    """

    def __init__(self, path: Path, first: int) -> None:
        """Load the marks, ignoring those for numbers below `first`."""
        self._path = path
        self.gone: set[int] = set()
        self.replays: dict[int, str] = {}
        lines, good = self._read()
        self.forget(first)
        if lines > _COMPACT_LINES:
            self._rewrite()
        elif path.exists() and path.stat().st_size > good:
            os.truncate(path, good)

    def remove(self, numbers: Iterable[int]) -> None:
        """Mark dead letters as removed."""
        found = sorted(set(numbers) - self.gone)
        if found:
            self._append(_line({"letters": _ranges(found)}))
            self.gone.update(found)
            for number in found:
                self.replays.pop(number, None)

    def send(self, numbers: Iterable[int], replay: str) -> None:
        """Mark dead letters as about to be sent under a replay ID."""
        found = sorted(number for number in numbers if self.replays.get(number) != replay)
        if found:
            self._append(_line({"letters": _ranges(found), "replay": replay}))
            self.replays.update(dict.fromkeys(found, replay))

    def forget(self, first: int) -> None:
        """Drop the marks for numbers below `first`."""
        self.gone = {number for number in self.gone if number >= first}
        self.replays = {
            number: replay
            for number, replay in self.replays.items()
            if number >= first and number not in self.gone
        }

    def _read(self) -> tuple[int, int]:
        """Load the intact lines, and return their count and total length."""
        count = good = 0
        if not self._path.exists():
            return count, good
        for line in self._path.read_bytes().splitlines(keepends=True):
            crc, _, text = line.partition(b" ")
            if not line.endswith(b"\n") or crc != b"%08x" % zlib.crc32(text):
                break
            mark = json.loads(text)
            for first, last in mark["letters"]:
                if "replay" in mark:
                    self.replays.update(dict.fromkeys(range(first, last + 1), mark["replay"]))
                else:
                    self.gone.update(range(first, last + 1))
            count += 1
            good += len(line)
        return count, good

    def _append(self, line: bytes) -> None:
        good = self._path.stat().st_size if self._path.exists() else 0
        with self._path.open("ab", buffering=0) as handle:
            if not good:
                sync_directory(self._path.parent)
            try:
                if handle.write(line) != len(line):
                    raise OSError("a mark was only partly written")
                os.fsync(handle.fileno())
            except OSError:
                os.ftruncate(handle.fileno(), good)
                raise

    def _rewrite(self) -> None:
        lines = [_line({"letters": _ranges(sorted(self.gone))})]
        for replay in sorted(set(self.replays.values())):
            numbers = sorted(number for number, one in self.replays.items() if one == replay)
            lines.append(_line({"letters": _ranges(numbers), "replay": replay}))
        fresh = self._path.with_suffix(".new")
        with fresh.open("wb") as handle:
            handle.writelines(lines)
            handle.flush()
            os.fsync(handle.fileno())
        fresh.replace(self._path)
        sync_directory(self._path.parent)


def _line(mark: dict[str, object]) -> bytes:
    text = json.dumps(mark, separators=(",", ":")).encode() + b"\n"
    return b"%08x %s" % (zlib.crc32(text), text)


def _ranges(numbers: Iterable[int]) -> list[list[int]]:
    """Compress ascending numbers to inclusive ranges."""
    ranges: list[list[int]] = []
    for number in numbers:
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1][1] = number
        else:
            ranges.append([number, number])
    return ranges
