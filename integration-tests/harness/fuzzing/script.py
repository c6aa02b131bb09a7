"""Reads a fuzzer's input as a sequence of choices."""

from __future__ import annotations


class Script:
    """The rest of an input. Reading beyond its end gives zeros and empty strings."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def take(self, count: int) -> bytes:
        """Return the next bytes."""
        self._at += count
        return self._data[self._at - count : self._at]

    def number(self, size: int = 1, *, signed: bool = False) -> int:
        """Return the next integer of `size` bytes."""
        return int.from_bytes(self.take(size), "little", signed=signed)

    def chunk(self) -> bytes:
        """Return the next string, which its length precedes."""
        return self.take(self.number())

    def rest(self) -> bytes:
        """Return all remaining bytes."""
        return self.take(len(self._data))
