"""Distinguishes corruption in a write-ahead log from a torn final write.

SQLite ends recovery at the first frame with a bad checksum and assumes that a crash interrupted the
write. The cause may instead be a bit that flipped later, in an acknowledged transaction. With
`synchronous=FULL`, each transaction is flushed before the next one starts. So if frames follow the
end of a transaction that SQLite rejected, that transaction was once complete and was damaged
afterwards.

Only frames with the salts of the current header are considered. Every process starts with an empty
write-ahead log (`SQLiteLogStorage` ensures this), so no frames remain from an earlier crash. A
damaged header followed by frames also indicates corruption, because the header is flushed before
the first frame. A flipped bit in the very last transaction looks like a torn write; only the seal
(`hard_state`) detects that.

See https://sqlite.org/walformat.html.
"""

from __future__ import annotations

import struct
from pathlib import Path

_HEADER = struct.Struct(">8I")
_FRAME = struct.Struct(">6I")
_MAGIC = 0x377F0682


class WalFrames:
    """The frame headers of a write-ahead log. Read them before SQLite opens the file."""

    def __init__(self, path: Path) -> None:
        self._salts: tuple[int, int] | None = None
        self._frames: list[tuple[bool, tuple[int, int]]] = []  # (is a commit, salts)
        self.header_damaged = False
        if not path.exists():
            return
        with path.open("rb") as file:
            head = file.read(_HEADER.size)
            if len(head) < _HEADER.size or not any(head):
                return
            magic, _, page_bytes, _, *salts, first, second = _HEADER.unpack(head)
            sound = magic | 1 == _MAGIC | 1 and _checksum(head[:24], magic) == (first, second)
            if not sound:
                self.header_damaged = len(file.read(_FRAME.size)) == _FRAME.size
                return
            self._salts = (salts[0], salts[1])
            position = _HEADER.size
            while len(frame := file.read(_FRAME.size)) == _FRAME.size:
                _, pages_after_commit, *frame_salts, _, _ = _FRAME.unpack(frame)
                self._frames.append((pages_after_commit != 0, (frame_salts[0], frame_salts[1])))
                position += _FRAME.size + page_bytes
                file.seek(position)

    def lost_after(self, recovered: int) -> bool:
        """Return whether a once-complete transaction follows the frames SQLite recovered."""
        ended = False
        for ends, salts in self._frames[recovered:]:
            if salts != self._salts:
                continue
            if ended:
                return True
            ended = ends
        return self.header_damaged


def _checksum(data: bytes, magic: int) -> tuple[int, int]:
    words = struct.unpack(f"{'>' if magic & 1 else '<'}{len(data) // 4}I", data)
    first = second = 0
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second
