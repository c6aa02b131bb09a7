"""The assignment of partitions to members of different weights."""

from collections import Counter
from random import Random

from conveyor_registry.core.assignors import assign


def test_partitions_follow_the_weights():
    given = assign(range(8), "abc", {}, weights={"a": 3, "c": 0})
    assert Counter(given.values()) == {"a": 6, "b": 2}


def test_a_standby_gets_only_what_no_other_member_can_read():
    eligible = {0: frozenset("ab"), 1: frozenset("ab"), 2: frozenset("b")}
    assert assign(range(3), "ab", {0: "b"}, eligible, {"b": 0}) == {0: "a", 1: "a", 2: "b"}
    assert assign(range(2), "ab", {}, weights={"a": 0, "b": 0}) == {0: "a", 1: "b"}


def test_a_new_member_takes_its_share_and_nothing_else_moves():
    for seed in range(200):
        chance = Random(seed)
        weights = {one: chance.choice((1, 2, 3, 50)) for one in range(chance.randint(2, 7))}
        partitions, members = range(chance.randint(1, 60)), [*weights]
        before = assign(partitions, members[1:], {}, weights=weights)
        after = assign(partitions, members, before, weights=weights)
        assert {after[one] for one in partitions if after[one] != before[one]} <= {0}, seed
        assert assign(partitions, members, after, weights=weights) == after, seed
        count = Counter(after.values())
        fullest = max(count[one] / weights[one] for one in members)
        assert all((count[one] + 1) / weights[one] >= fullest for one in members), seed
