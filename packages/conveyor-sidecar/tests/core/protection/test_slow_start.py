"""A new or reinstated instance gets its share gradually."""

from sidecar_harness.failing_sinks import FailingSinks


def share_of_second(sinks: FailingSinks, seconds: int) -> float:
    sinks.calls.clear()
    sinks.run(seconds, 100)
    return sinks.calls.count(1) / len(sinks.calls)


def test_the_share_of_a_new_instance_grows() -> None:
    sinks = FailingSinks(slow_start_ms=30_000)
    sinks.run(1)
    assert sinks.states("slowStart") == {"warm"}
    sinks.apply(2)
    assert sinks.states("slowStart") == {"warming"}
    shares = [share_of_second(sinks, 10) for _ in range(4)]
    assert 0 < shares[0] < 0.15 < shares[1] < shares[2], shares
    assert 0.4 < shares[3] < 0.6, shares
    assert sinks.states("slowStart") == {"warm"}
    sinks.check_complete()


def test_a_reinstated_instance_is_cold_until_the_policy_is_removed() -> None:
    sinks = FailingSinks(2, slow_start_ms=60_000)
    sinks.fails = lambda instance, _: instance == 1
    sinks.run(2, 100)
    sinks.fails = lambda *_: False
    assert 0 < share_of_second(sinks, 10) < 0.2
    sinks.apply(2, slow_start_ms=0)
    assert share_of_second(sinks, 10) > 0.4
