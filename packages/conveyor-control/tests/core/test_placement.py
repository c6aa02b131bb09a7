"""Placement: even shares, few moves, failure domains, capacities."""

from __future__ import annotations

import cProfile
import pstats
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_control.core.placement import NodeCapacity, place
from conveyor_control.members import NodeId


def moved(before: Mapping[int, NodeId], after: Mapping[int, NodeId]) -> dict[int, NodeId]:
    """Return the previous owner of each vnode that moves."""
    return {vnode: before[vnode] for vnode in after if after[vnode] != before[vnode]}


def nodes(count: int, domains: int = 1) -> list[NodeCapacity]:
    return [
        NodeCapacity(NodeId(n), failure_domain=f"zone {n % domains}") for n in range(1, count + 1)
    ]


clusters = st.lists(
    st.builds(
        NodeCapacity,
        st.integers(1, 30).map(NodeId),
        st.sampled_from([1.0, 1.0, 1.0, 2.0, 0.5]),
        st.sampled_from(["", "a", "b", "c"]),
    ),
    min_size=2,
    max_size=12,
    unique_by=lambda node: node.node_id,
)


@given(clusters, st.integers(1, 200))
def test_what_is_placed_stays_where_it_is(cluster: list[NodeCapacity], count: int) -> None:
    owners = place(count, cluster)
    assert sorted(owners) == list(range(count))
    assert place(count, cluster[::-1], owners) == owners


@given(st.integers(2, 12), st.integers(1, 300))
def test_a_newcomer_takes_its_share_and_nothing_else_moves(size: int, count: int) -> None:
    before = place(count, nodes(size - 1))
    after = place(count, nodes(size), before)
    changes = moved(before, after)
    assert {after[vnode] for vnode in changes} <= {size}
    assert len(changes) == count // size


@given(clusters, st.integers(1, 300))
def test_what_a_lost_node_had_goes_to_the_others_and_nothing_else_moves(
    cluster: list[NodeCapacity], count: int
) -> None:
    cluster = [node._replace(failure_domain="") for node in cluster]
    before = place(count, cluster)
    lost = cluster.pop()
    after = place(count, cluster, before)
    changes = moved(before, after)
    assert set(changes.values()) <= {lost.node_id}


def test_a_fourth_node_takes_a_quarter() -> None:
    before = place(256, nodes(3))
    changes = moved(before, place(256, nodes(4), before))
    assert len(changes) == 64
    low = sum(vnode < 64 for vnode in changes)
    assert 8 <= low <= 24, "what moves is spread over all vnodes"


def test_few_vnodes_are_spread_over_failure_domains() -> None:
    cluster = nodes(9, domains=3)
    owners = place(64, cluster)
    domains = {node.node_id: node.failure_domain for node in cluster}
    for first in range(62):
        assert len({domains[owners[first + offset]] for offset in range(3)}) == 3
    assert set(Counter(domains[node] for node in place(6, cluster).values()).values()) == {2}


def test_a_new_failure_domain_gets_its_part_of_few_vnodes() -> None:
    one_zone = [NodeCapacity(NodeId(n), failure_domain="a") for n in (1, 2, 3)]
    before = place(3, one_zone)
    after = place(3, [*one_zone, NodeCapacity(NodeId(9), failure_domain="b")], before)
    assert list(after.values()).count(NodeId(9)) == 1
    assert len(moved(before, after)) == 1


def test_shares_follow_capacities() -> None:
    cluster = [
        NodeCapacity(NodeId(1), 1),
        NodeCapacity(NodeId(2), 2),
        NodeCapacity(NodeId(3), 5),
        NodeCapacity(NodeId(4), 0),
    ]
    assert Counter(place(800, cluster).values()) == {1: 100, 2: 200, 3: 500}


def test_nobody_to_own_anything_is_an_error() -> None:
    with pytest.raises(ValueError, match="no node has capacity"):
        place(8, [NodeCapacity(NodeId(1), capacity=0)])


def test_a_large_cluster_is_placed_at_once() -> None:
    with cProfile.Profile() as profile:
        owners = place(4_096, nodes(1_000, domains=3))
        after = place(4_096, nodes(1_001, domains=3), owners)
    assert pstats.Stats(profile).total_calls < 100 * 4_096, "not one call per vnode and node"
    assert set(Counter(owners.values()).values()) == {4, 5}
    assert set(moved(owners, after).values()) <= set(owners.values())


@pytest.mark.processes
def test_another_process_places_the_same() -> None:
    """Placement is the same in every process, so it must not depend on `hash()`."""
    program = (
        "from conveyor_control.core.placement import NodeCapacity, place;"
        "old = place(64, [NodeCapacity(n, failure_domain='ab'[n % 2]) for n in (1, 2, 3)]);"
        "print(place(64, [NodeCapacity(n, failure_domain='ab'[n % 2]) for n in (1, 2, 3, 4)], old))"
    )
    command = [sys.executable, "-c", program]
    outputs = {subprocess.run(command, capture_output=True, check=True).stdout for _ in range(2)}
    assert len(outputs) == 1
