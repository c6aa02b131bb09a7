"""A CPU-bound application with a node. Commands and responses are JSON lines."""

from __future__ import annotations

import asyncio
import json
import sys
import time

from conveyor_raft import IsolatedRaftNode, KeyValueCommand, KeyValueStateMachine, RaftConfig

BURST_SECONDS = 5.0


def compute(until: float) -> None:
    """Keep the interpreter busy."""
    total = 0
    while time.monotonic() < until:
        for number in range(1_000):
            total += number * number


def encode(until: float) -> None:
    """Hold the interpreter's lock within C, for about 50 ms at a time."""
    document = [{"name": f"pipeline {n}", "stages": [1, 2.5, "abc"]} for n in range(1_000)]
    begin = time.perf_counter()
    json.dumps(document)
    document *= max(1, int(0.05 / (time.perf_counter() - begin)))
    while time.monotonic() < until:
        json.dumps(document)


def say(**answer: object) -> None:
    print(json.dumps(answer), flush=True)


async def main() -> None:
    number, addresses = int(sys.argv[1]), sys.argv[2].split(",")
    config = RaftConfig(
        node_id=number,
        election_timeout_min_ms=int(sys.argv[3]),
        election_timeout_max_ms=2 * int(sys.argv[3]),
    )
    peers = dict(enumerate(addresses, start=1))
    async with IsolatedRaftNode(config, KeyValueStateMachine(), peers) as node:
        await node.wait_for_leader(60)
        say(ready=number)
        while line := await asyncio.to_thread(sys.stdin.readline):
            match json.loads(line):
                case "compute":
                    compute(time.monotonic() + BURST_SECONDS)
                case "encode":
                    encode(time.monotonic() + BURST_SECONDS)
                case "put" if node.is_leader:
                    await node.propose(KeyValueCommand.put("a", b"1"))
            await asyncio.sleep(2 * config.heartbeat_interval_ms / 1000)
            gap_ms = node.statistics()["heartbeat_gap_max_ms"]
            say(
                term=node.term,
                leads=node.is_leader,
                gap_ms=gap_ms,
                state=sorted(await node.state()),
            )


asyncio.run(main())
