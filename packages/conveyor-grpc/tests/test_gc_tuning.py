"""An idle process still collects its garbage."""

import asyncio
import gc
import weakref
from types import SimpleNamespace

import pytest

from conveyor_grpc import gc_tuning as garbage
from conveyor_grpc.gc_tuning import collect_periodically


class Ring:
    """A reference cycle, as closed connections have."""

    def __init__(self) -> None:
        self.itself = self


async def gone(longest_s: float, *, old: bool) -> bool:
    """Return whether such an object is freed after several collections."""
    ring = Ring()
    if old:
        gc.collect()  # It has survived all collections so far.
    known = weakref.ref(ring)
    looking = asyncio.create_task(collect_periodically(each_s=0.01, longest_s=longest_s))
    await asyncio.sleep(0.05)  # The first collection may be slow.
    del ring
    for _ in range(50):
        if known() is None:
            break
        await asyncio.sleep(0.01)
    looking.cancel()
    return known() is None


@pytest.mark.long
def test_what_refers_to_itself_is_gone_after_a_look() -> None:
    gc.disable()
    try:
        assert asyncio.run(gone(10, old=False))
        assert asyncio.run(gone(10, old=True))
    finally:
        gc.enable()


@pytest.mark.long
def test_where_all_takes_too_long_only_new_objects_are_looked_at() -> None:
    gc.disable()
    try:
        assert not asyncio.run(gone(0, old=True))
    finally:
        gc.enable()


@pytest.mark.parametrize(("works", "wanted"), [(False, [2, 2, 2, 2]), (True, [2, 1, 1, 2])])
def test_a_look_that_is_slow_once_is_not_the_last_at_all_objects(
    works: bool, wanted: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """In particular, time spent waiting for a CPU does not count."""
    generations: list[int] = []

    def collect(generation: int = 2) -> None:
        generations.append(generation)

    def cpu_time() -> float:
        return 0.05 if works and generations else 0.0

    async def look() -> None:
        looking = asyncio.create_task(collect_periodically(each_s=0))
        while len(generations) < len(wanted):
            await asyncio.sleep(0)
        looking.cancel()

    with monkeypatch.context() as patched:
        patched.setattr(garbage, "YOUNG_COLLECTIONS", 2)
        patched.setattr(gc, "collect", collect)
        patched.setattr(garbage, "time", SimpleNamespace(thread_time=cpu_time))
        asyncio.run(look())
    assert generations[: len(wanted)] == wanted
