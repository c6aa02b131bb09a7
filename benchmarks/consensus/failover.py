"""Failover time: from `kill -9` of the leader until the next leader's first commit.

Three durable nodes use the default election timeouts (150 to 300 ms). Each node writes while it is
the leader, and reports the first commit of its term. The processes share the machine's monotonic
clock.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from consensus.processes import Cluster, say
from consensus.rows import row
from consensus.throughput import START_SECONDS, VALUE, Discard
from conveyor_raft import RaftConfig, RaftError, RaftNode

CAUGHT_UP_SECONDS = 30.0


async def serve(number: int, addresses: list[str], folder: Path) -> None:
    """Run one node until its standard input ends."""
    config = RaftConfig(
        node_id=number,
        data_dir=folder / str(number),
        listen_address=addresses[number - 1],
    )
    async with RaftNode(config, Discard(), addresses) as node:
        await node.wait_for_leader(START_SECONDS)
        say({"ready": number})
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(write(node))
            while line := await asyncio.to_thread(sys.stdin.readline):
                match json.loads(line):
                    case ["leads"]:
                        say({"leads": node.is_leader})
                    case ["applied"]:
                        say({"applied": node.status().applied_index})
            writing.cancel()


async def write(node: Any) -> None:
    """Write while the node is the leader, and report the first commit of each term."""
    told = 0
    while True:
        try:
            await node.propose(VALUE)
        except RaftError:
            await asyncio.sleep(0.001)
            continue
        if told != (term := node.status().term):
            told = term
            say({"event": "committed", "ns": time.monotonic_ns()})


def run(kills: int) -> list[dict[str, Any]]:
    """Kill the leader `kills` times, and return the result rows."""
    cluster = Cluster("failover")
    milliseconds: list[float] = []
    try:
        for _ in range(kills):
            leader = cluster.leader()
            others = [node for node in cluster.nodes.values() if node is not leader]
            for node in others:
                while not node.events.empty():
                    node.events.get()
            killed_ns = time.monotonic_ns()
            leader.kill()
            milliseconds.append((_next_commit(others) - killed_ns) / 1e6)
            cluster.restart(leader.number)
            _catch_up(cluster, leader.number)
    finally:
        cluster.close()
    ordered = sorted(milliseconds)
    print("raft: failover in ms:", " ".join(f"{one:.0f}" for one in ordered))
    return [row(f"kill -9 of the leader, {kills} times", "next commit", "ms", milliseconds)]


def _next_commit(nodes: list[Any]) -> int:
    until = time.monotonic() + 60
    while time.monotonic() < until:
        for node in nodes:
            if not node.events.empty():
                return int(node.events.get()["ns"])
        time.sleep(0.001)
    raise RuntimeError("no write was committed within a minute of the kill")


def _catch_up(cluster: Cluster, number: int) -> None:
    """Wait until the restarted node has caught up with the leader."""
    goal = cluster.leader().ask("applied")["applied"]
    until = time.monotonic() + CAUGHT_UP_SECONDS
    while cluster.nodes[number].ask("applied")["applied"] < goal:
        if time.monotonic() > until:
            raise RuntimeError(f"node {number} does not catch up")
        time.sleep(0.05)
