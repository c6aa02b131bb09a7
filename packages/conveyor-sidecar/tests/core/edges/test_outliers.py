"""Which instances are ejected as outliers, and when they return."""

from conveyor_sidecar.core.edges.outliers import PROBE_MAX_MS, PROBE_MIN_MS, Outliers


def broken(*instances: int, of: int) -> Outliers:
    """Return a detector for `of` instances, of which the given ones fail every record."""
    seen = Outliers()
    for now_ms in range(0, 100, 10):
        for instance in range(of):
            if instance in instances:
                seen.failed(instance, 2, f"{instance} is broken", now_ms)
            else:
                seen.ended(instance, 2, now_ms)
    return seen


def test_one_that_fails_alone_is_set_aside_with_its_reason() -> None:
    """Only the failing instance is ejected, and it gets no regular traffic."""
    seen = broken(1, of=2)
    assert seen.set_aside == {1: "1 is broken"}
    assert seen.may_have(0, (0, 1))
    assert not seen.may_have(1, (0, 1))


def test_what_fails_everywhere_sets_nobody_aside() -> None:
    """Failures on all instances, as when a database is down, eject none of them."""
    assert not broken(0, 1, of=2).set_aside
    assert not broken(0, of=1).set_aside


def test_no_more_than_half_are_set_aside() -> None:
    """At most half of the instances are ejected, because the rest could not carry the load."""
    assert len(broken(0, 1, 2, of=5).set_aside) == 2


def test_a_few_failures_are_nobody_s_fault() -> None:
    """Occasional bad records do not eject an instance."""
    seen = Outliers()
    for now_ms in range(100):
        seen.ended(0, 1, now_ms)
        seen.ended(1, 2, now_ms)
        seen.failed(1, 1, "a bad record", now_ms)
    assert not seen.set_aside


def test_one_record_at_a_time_tells_whether_it_works_again() -> None:
    """An ejected instance is probed with backoff, and returns after one success."""
    seen = broken(1, of=2)
    now_ms, waits = 90, []
    for _ in range(8):
        began = now_ms
        while seen.probe(now_ms) is None:
            now_ms += 10
        assert seen.probe(now_ms) is None
        waits.append(now_ms - began)
        seen.failed(1, 1, "still broken", now_ms)
    assert waits[0] <= PROBE_MIN_MS
    assert waits[1:6] == [2_000, 4_000, 8_000, 16_000, 30_000]
    assert waits[-1] == PROBE_MAX_MS
    seen.ended(1, 1, now_ms)
    assert seen.may_have(1, (0, 1))


def test_if_nobody_else_can_be_reached_it_gets_all() -> None:
    """An ejected instance is used if no other is reachable."""
    assert broken(1, of=2).may_have(1, (1,))


def test_another_process_begins_anew() -> None:
    """A replacement process does not inherit the old one's failures."""
    seen = broken(1, of=2)
    seen.replaced(1)
    assert seen.may_have(1, (0, 1))
    assert not seen.set_aside


def test_each_flap_doubles_the_ejection_until_the_instance_is_stable() -> None:
    """A late acknowledgement does not cut the ejection short."""
    seen, now_ms = Outliers(), 0
    for seconds in (1, 2, 4, 8, 16, 32, 60, 60):
        assert seen.eject(1, 2, "broken", now_ms)
        now_ms += 1000 * seconds
        if seconds > 1:
            seen.ended(1, 1, now_ms - 1)
            assert seen.set_aside == {1: "broken (flapping)"}
        assert (seen.probe(now_ms - 1), seen.probe(now_ms)) == (None, 1)
        seen.ended(1, 1, now_ms)
    assert seen.eject(1, 2, "broken", now_ms + 60_000)
    assert seen.probe(now_ms + 60_000 + PROBE_MIN_MS) == 1
