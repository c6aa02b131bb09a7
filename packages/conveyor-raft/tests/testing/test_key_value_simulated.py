"""The key-value machine under simulated faults, including ranges and TTLs."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_raft.machines.key_value import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.testing import Workload, simulate

KEYS = ("a", "a/1", "a/2", "b", "b/1")


class Everything(Workload):
    """A workload with every command. TTLs expire in log time, which the model also sees."""

    def machine(self) -> KeyValueStateMachine:
        return KeyValueStateMachine()

    def command(self, rng: Any, number: int) -> KeyValueCommand:
        key, value = rng.choice(KEYS), b"%d" % number
        ttl_ms = rng.choice((0, 0, 1, 50, 500, 5_000))
        match rng.randrange(8):
            case 0 | 1 | 2:
                return KeyValueCommand.put(key, value, ttl_ms=ttl_ms)
            case 3 | 4:
                expected = rng.choice((None, b"%d" % (number - 1)))
                return KeyValueCommand.compare_and_set(key, expected, value, ttl_ms=ttl_ms)
            case 5:
                return KeyValueCommand.delete_prefix(key)
            case 6:
                return KeyValueCommand.delete_range(key, rng.choice((None, *KEYS)))
        return KeyValueCommand.expire()

    def check(self, state: Any) -> None:
        assert [key for key, _ in state.range()] == sorted(state)


@pytest.mark.long
def test_it_is_the_same_on_all_nodes_whatever_happens() -> None:
    """All nodes agree in ten simulated clusters with different faults."""
    counts = simulate(Everything(), seeds=range(10), events=1_500)
    assert counts["events"] >= 15_000
