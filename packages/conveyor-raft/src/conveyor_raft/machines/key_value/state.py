"""The state of the key-value store: a mapping that supports ordered reads.

Only the state machine modifies it. Keys expire when an entry is applied, never on a read. The keys
are sorted lazily, so applications without range reads do not pay for the order.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from heapq import heapify, heappop, heappush

from conveyor_raft.machines.key_value.keys import prefix_end


class KeyValueState(Mapping[str, bytes]):
    """The keys and values. Do not modify the mapping; it can change at any `await`."""

    def __init__(self) -> None:
        self._values: dict[str, bytes] = {}
        self._expiries: dict[str, int] = {}
        self._due: list[tuple[int, str]] = []  # A heap; stale entries are skipped.
        self._order: list[str] = []
        self._added: set[str] = set()
        self._stale = False  # `_order` lacks `_added` and may hold deleted keys.

    def __getitem__(self, key: str) -> bytes:
        return self._values[key]

    def __contains__(self, key: object) -> bool:
        return key in self._values

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return repr(self._values)

    def expires_ms(self, key: str) -> int | None:
        """Return the log time at which a key expires, or None if it has no expiry."""
        return self._expiries.get(key)

    @property
    def next_expiry_ms(self) -> int | None:
        """A lower bound on the next expiry, or None if no key expires."""
        return self._due[0][0] if self._due else None

    def range(
        self, start: str = "", end: str | None = None, *, limit: int | None = None
    ) -> list[tuple[str, bytes]]:
        """Return up to `limit` pairs with `start <= key < end`, in key order."""
        order = self._sorted()
        first = bisect_left(order, start)
        last = len(order) if end is None else bisect_left(order, end, first)
        if limit is not None:
            last = min(last, first + limit)
        return [(key, self._values[key]) for key in order[first:last]]

    def prefix(self, prefix: str, *, limit: int | None = None) -> list[tuple[str, bytes]]:
        """Return the pairs whose keys start with a prefix, in key order."""
        return self.range(prefix, prefix_end(prefix), limit=limit)

    def copies(self) -> tuple[dict[str, bytes], dict[str, int]]:
        """Return copies of the values and of the expiry times."""
        return self._values.copy(), self._expiries.copy()

    # ------------------------------------------------------------------ for the state machine

    def put(self, key: str, value: bytes, expires_ms: int | None) -> None:
        """Set a key."""
        if key not in self._values:
            self._added.add(key)
            self._stale = True
        self._values[key] = value
        if expires_ms is not None:
            self._expiries[key] = expires_ms
            heappush(self._due, (expires_ms, key))
            if len(self._due) > 2 * len(self._expiries) + 64:
                self._due = [(expiry, name) for name, expiry in self._expiries.items()]
                heapify(self._due)
        elif self._expiries:
            self._expiries.pop(key, None)

    def delete(self, key: str) -> None:
        """Delete an existing key."""
        del self._values[key]
        self._expiries.pop(key, None)
        self._added.discard(key)
        self._stale = True

    def expire(self, now_ms: int) -> list[str]:
        """Delete the keys that have expired, and return them."""
        due, gone = self._due, []
        while due and due[0][0] <= now_ms:
            expires_ms, key = heappop(due)
            if self._expiries.get(key) == expires_ms:
                self.delete(key)
                gone.append(key)
        return gone

    def _sorted(self) -> list[str]:
        if self._stale:
            values, added = self._values, self._added
            kept = [key for key in self._order if key in values and key not in added]
            kept += sorted(added)
            kept.sort()  # Timsort merges the two sorted runs in one pass.
            self._order, self._added, self._stale = kept, set(), False
        return self._order
