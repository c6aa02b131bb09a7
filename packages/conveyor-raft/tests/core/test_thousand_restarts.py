"""Acknowledged entries and a working cluster survive a thousand restarts."""

from __future__ import annotations

import pytest

from raft_harness.script import Script

RESTARTS = 1_000


def run(script: Script, *commands: str) -> list[str]:
    return [line for command in commands for line in script.run(command)]


@pytest.mark.long
def test_of_a_single_node() -> None:
    """A single node leads again after each restart, with all acknowledged entries."""
    script = Script()
    run(script, "cluster 1", "campaign 1", "settle")
    for restart in range(RESTARTS):
        told = run(script, f"propose 1 x{restart}", "settle")
        assert any("is applied" in line for line in told)
        if restart % 50 == 49:
            run(script, "snapshot 1")
        run(script, "crash 1", "restart 1", "settle")
    term, last = RESTARTS + 2, 2 * RESTARTS + 2
    run(script, f"expect 1 role=leader term={term} commit={last} applied={last} open_proposals=0")


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3, 4])
def test_of_one_node_after_the_other(nodes: int) -> None:
    """A cluster survives restarts of leaders and followers in turn, often with lost writes."""
    script = Script()
    run(script, f"cluster {nodes}", "campaign 1", "settle")
    leader = 1
    accepted = 0
    for restart in range(RESTARTS // nodes):
        victim = restart % nodes + 1
        told = run(script, f"propose {leader} x{restart}")
        accepted += any("is entries" in line for line in told)
        run(script, f"crash {victim} kept={restart % 2}")
        run(script, f"restart {victim}", "settle")
        if victim == leader:
            leader = restart % nodes + 1
            for _ in range(3):  # Its log may be behind the others.
                leader = leader % nodes + 1
                told = run(script, f"campaign {leader}", "settle")
                if any(f"node {leader} is leader" in line for line in told):
                    break
        else:
            run(script, f"wake {leader}", "settle")
        if restart % 50 == 49:
            run(script, *[f"snapshot {node}" for node in range(1, nodes + 1)])
    assert accepted == RESTARTS // nodes
    told = run(script, f"propose {leader} last", "settle", f"wake {leader}", "settle")
    assert any("is applied" in line for line in told)
    for node in range(1, nodes + 1):
        run(script, f"expect {node} open_proposals=0")
    shown = run(script, *[f"show {node}" for node in range(1, nodes + 1)])
    assert len({line.rpartition("commit")[2] for line in shown}) == 1
