"""The transactions that a reader has seen, in each server's notation of global transaction IDs."""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from uuid import UUID

from conveyor_sdk import Reject

TAGGED = "the server has tagged GTIDs, which mysql-cdc does not support; use connector/mysql"


class Gtids(ABC):
    """A set of transactions. `str` returns the server's notation."""

    def add(self, text: str) -> None:
        """Add one GTID, or a set of them."""
        for part in text.replace(",", " ").split():
            self._add(part)

    def count_beyond(self, other: Gtids) -> int:
        """Return how many of these transactions the other set lacks."""
        theirs = other.ranges()
        return sum(
            last
            - first
            + 1
            - sum(max(0, min(last, b) - max(first, a) + 1) for a, b in theirs.get(origin, ()))
            for origin, ranges in self.ranges().items()
            for first, last in ranges
        )

    @abstractmethod
    def ranges(self) -> dict[str, list[tuple[int, int]]]:
        """Return the inclusive ranges of sequence numbers, by server or replication domain."""

    @abstractmethod
    def _add(self, part: str) -> None: ...


class MariadbGtids(Gtids):
    """The last transaction of each replication domain, as in `0-1-57,1-2-9`."""

    def __init__(self, text: str) -> None:
        self._last: dict[int, tuple[int, int]] = {}
        self.add(text)

    def __str__(self) -> str:
        """See `Gtids`."""
        return ",".join(f"{domain}-{server}-{n}" for domain, (server, n) in self._last.items())

    def ranges(self) -> dict[str, list[tuple[int, int]]]:
        """See `Gtids`."""
        return {str(domain): [(1, number)] for domain, (_, number) in self._last.items()}

    def _add(self, part: str) -> None:
        domain, server, number = map(int, part.split("-"))
        self._last[domain] = server, number


class MysqlGtids(Gtids):
    """The transactions of each server, as in `UUID:1-57:60`."""

    def __init__(self, text: str) -> None:
        self._ranges: dict[str, list[tuple[int, int]]] = {}
        self.add(text)

    def __str__(self) -> str:
        """See `Gtids`."""
        return ",".join(
            server + "".join(f":{first}-{last}" for first, last in ranges)
            for server, ranges in self._ranges.items()
        )

    def __bytes__(self) -> bytes:
        """Return the encoding for `COM_BINLOG_DUMP_GTID`."""
        parts = [struct.pack("<Q", len(self._ranges))]
        for server, ranges in self._ranges.items():
            parts.append(UUID(server).bytes + struct.pack("<Q", len(ranges)))
            parts += [struct.pack("<QQ", first, last + 1) for first, last in ranges]
        return b"".join(parts)

    def ranges(self) -> dict[str, list[tuple[int, int]]]:
        """See `Gtids`."""
        return self._ranges

    def _add(self, part: str) -> None:
        server, *texts = part.split(":")
        if not all(one[:1].isdigit() for one in texts):
            raise Reject(TAGGED)
        added = [(int(one.partition("-")[0]), int(one.rpartition("-")[2])) for one in texts]
        merged: list[tuple[int, int]] = []
        for first, last in sorted([*self._ranges.get(server, ()), *added]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(last, merged[-1][1])
            else:
                merged.append((first, last))
        self._ranges[server] = merged
