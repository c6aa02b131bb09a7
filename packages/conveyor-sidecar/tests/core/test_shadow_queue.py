"""The queue of copies stays within its bounds and accounts for every record."""

import random
from collections import Counter

import pytest

from conveyor_sidecar.core import shadow_queue as bounds
from conveyor_sidecar.core.shadow_queue import Copy, Result, ShadowQueue


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_slow_hung_and_crashing_shadows(seed: int) -> None:
    rng, queue = random.Random(seed), ShadowQueue[int](1.0)
    size_max, step_ms = rng.choice([100, 4_000_000]), rng.choice([2, 100])
    calls: list[Copy[int]] = []
    failed_ms: dict[str, int] = {}
    instances: dict[str, int] = {}
    now_ms = offered = last_sent = 0
    responds = crashes = 0.0
    for number in range(1, 2_000):
        now_ms += rng.randrange(step_ms)
        if number == 1 or rng.random() < 0.002:
            instances = {name: rng.randint(1, 6) for name in rng.sample("abc", rng.randint(0, 3))}
            responds, crashes = rng.choice([0, 0.05, 1]), rng.choice([0, 0.1, 1])
        offered += (rows := rng.randint(1, 500))
        queue.offer(Copy(number, rows, rng.randint(1, size_max), now_ms))
        while copy := queue.take(instances, now_ms, busy=False):
            calls.append(copy)
            assert copy.content > last_sent
            last_sent = copy.content
            assert now_ms - copy.offered_ms <= bounds.WAIT_MS_MAX
            assert now_ms - failed_ms.get(copy.instance, -(10**6)) >= bounds.BACKOFF_MS
            assert sum(one.instance == copy.instance for one in calls) <= instances[copy.instance]
        assert len(calls) <= bounds.CALLS_MAX
        if calls and rng.random() < responds:
            copy = calls.pop(rng.randrange(len(calls)))
            if rng.random() < crashes:
                failed_ms[copy.instance] = now_ms
                queue.fail(copy, Result.FAILED, now_ms)
            else:
                queue.finish(copy, {Result.IDENTICAL: copy.rows})
        assert queue.size <= bounds.BYTES_MAX
        assert queue.counts.total() + queue.rows == offered

    for copy in calls:
        queue.fail(copy, Result.FAILED, now_ms)
    while copy := queue.take({"a": 1}, now_ms + bounds.BACKOFF_MS, busy=False):
        queue.finish(copy, {Result.IDENTICAL: copy.rows})
    assert (queue.rows, queue.size, queue.counts.total()) == (0, 0, offered)


@pytest.mark.parametrize(("busy", "share"), [(False, 0.25), (True, 0.02)])
def test_cpu_time_and_the_number_of_copies_are_limited(busy: bool, share: float) -> None:
    queue, spent_ms = ShadowQueue[None](1.0), 0
    for now_ms in range(0, 10_000, 5):
        queue.offer(Copy(None, 1, 1, now_ms))
        if copy := queue.take({"a": 1}, now_ms, busy=busy):
            queue.charge(10)
            spent_ms += 10
            queue.finish(copy, {Result.IDENTICAL: 1})
        assert queue.rows <= bounds.COPIES_MAX
    assert spent_ms == pytest.approx(bounds.CPU_BURST_MS + share * 10_000, abs=10)


@pytest.mark.parametrize("count", [1, 7, 100])
@pytest.mark.parametrize("share", [0.001, 0.1, 0.35, 1.0])
def test_the_share_is_exact_and_reaches_every_position(share: float, count: int) -> None:
    queue = ShadowQueue[None](share)
    taken = Counter(index for _ in range(1_000) for index in queue.sample(count))
    assert taken.total() == round(1_000 * count * share)
    assert set(taken) == set(range(count))
