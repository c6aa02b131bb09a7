"""The lookup cache is bounded by time and by bytes."""

from __future__ import annotations

import tracemalloc

from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.routing.services.lookup_cache import LookupCache

ONE, OTHER = InstanceKey("default/p", "users", 0), InstanceKey("default/p", "prices", 0)


def test_values_and_absence_are_known_until_their_time() -> None:
    """Hits and misses are cached per instance, and expired entries are dropped on access."""
    cache = LookupCache()
    cache.put(ONE, {b"a": {"name": "Ada"}, b"b": None}, 0, 10)
    assert cache.get(ONE, [b"a", b"b", b"c"], 9) == {b"a": {"name": "Ada"}, b"b": None}
    assert cache.get(OTHER, [b"a"], 9) == {}
    assert cache.get(ONE, [b"a", b"b"], 10) == {}
    assert cache.bytes == 0


def test_what_has_expired_makes_room_before_it_is_needed() -> None:
    """Expired entries are dropped on insertion, even if they are never requested again."""
    cache = LookupCache()
    cache.put(ONE, {bytes([number]): None for number in range(100)}, 0, 10)
    cache.put(OTHER, {b"a": None}, 11, 21)
    alone = LookupCache()
    alone.put(OTHER, {b"a": None}, 0, 10)
    assert cache.bytes == alone.bytes


def test_the_oldest_goes_when_the_bytes_are_used_up() -> None:
    """Eviction spans all instances, and storing a value again renews it."""
    headers = {"text": "x" * 5_000}
    cache = LookupCache(bytes_max=20_000)
    cache.put(ONE, {b"a": headers, b"b": headers}, 0, 10)
    cache.put(OTHER, {b"a": headers}, 1, 10)
    cache.put(ONE, {b"a": headers}, 2, 10)
    cache.put(OTHER, {b"b": headers}, 3, 10)
    assert cache.bytes <= 20_000
    assert list(cache.get(ONE, [b"a", b"b"], 4)) == [b"a"]
    assert list(cache.get(OTHER, [b"a", b"b"], 4)) == [b"a", b"b"]


def test_instances_that_are_gone_leave_nothing() -> None:
    """Entries of removed instances are dropped, and the others are kept."""
    cache = LookupCache()
    cache.put(ONE, {b"a": None}, 0, 10)
    left = cache.bytes
    cache.put(OTHER, {b"a": {"price": "1"}}, 0, 10)
    cache.keep_only({ONE})
    assert (cache.get(OTHER, [b"a"], 1), cache.bytes) == ({}, left)


def test_the_estimate_covers_what_is_used() -> None:
    """The size estimate is close to the real memory use for small and large values."""
    for length in (1, 5_000):
        cache = LookupCache()
        tracemalloc.start()
        for number in range(2_000):
            cache.put(ONE, {b"%d" % number: {f"name {number}": f"{number}" * length}}, 0, 10)
        used, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert 0.5 * cache.bytes < used < 1.2 * cache.bytes
