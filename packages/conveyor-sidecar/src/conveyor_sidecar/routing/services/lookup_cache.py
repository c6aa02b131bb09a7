"""Caches lookup results for the duration that each stage configures.

A single byte limit covers the whole sidecar, regardless of the number of lookup stages and the size
of their results. The oldest entry is evicted first.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping
from sys import getsizeof
from typing import NamedTuple

from conveyor_sidecar.core.table import InstanceKey

CACHED_BYTES_MAX = 64 * 1024 * 1024
_ENTRY_BYTES = 400
"""The memory overhead of an entry, excluding its key and headers."""

Found = Mapping[str, str] | None
"""The headers found for a key, or None if the key has no value."""


class _Entry(NamedTuple):
    expires_s: float
    found: Found
    size: int


class LookupCache:
    """Lookup results by stage instance and key. Times are monotonic seconds.

    Attributes:
        bytes: The estimated memory use of the entries, at most `bytes_max`.
    """

    def __init__(self, bytes_max: int = CACHED_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[tuple[InstanceKey, bytes], _Entry] = OrderedDict()
        self.bytes = 0

    def get(self, instance: InstanceKey, keys: Iterable[bytes], now_s: float) -> dict[bytes, Found]:
        """Return the cached results for these keys, including cached misses."""
        known: dict[bytes, Found] = {}
        for key in keys:
            entry = self._entries.get((instance, key))
            if entry is None:
                continue
            if entry.expires_s > now_s:
                known[key] = entry.found
            else:
                self._drop((instance, key))
        return known

    def put(
        self, instance: InstanceKey, values: Mapping[bytes, Found], now_s: float, expires_s: float
    ) -> None:
        """Cache results until `expires_s`, evicting from the oldest end as needed."""
        for key, found in values.items():
            place = instance, key
            if place in self._entries:
                self._drop(place)
            size = _ENTRY_BYTES + getsizeof(key) + _size(found)
            self._entries[place] = _Entry(expires_s, found, size)
            self.bytes += size
        while self._entries:
            oldest = next(iter(self._entries))
            if self.bytes <= self._bytes_max and self._entries[oldest].expires_s > now_s:
                break
            self._drop(oldest)

    def keep_only(self, instances: Collection[InstanceKey]) -> None:
        """Drop the entries of all other instances."""
        for place in [place for place in self._entries if place[0] not in instances]:
            self._drop(place)

    def _drop(self, place: tuple[InstanceKey, bytes]) -> None:
        self.bytes -= self._entries.pop(place).size


def _size(found: Found) -> int:
    if found is None:
        return 0
    return getsizeof(found) + sum(getsizeof(text) for pair in found.items() for text in pair)
