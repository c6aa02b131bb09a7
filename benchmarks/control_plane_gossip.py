"""Measure gossip's convergence time and idle cost with 10, 100 and 1,000 nodes.

    nox -s bench -- control_plane_gossip [--nodes 10 100 1000] [--json FILE]

Production nodes run in one process on a simulated, lossless network with 1 ms of mean latency and
simulated time. CPU time is real; it includes the simulation but no socket overhead.

The output also shows published figures:

- chitchat: the bytes per second that its tests allow a node at a gossip interval of 0.3 s
  (quickwit-oss/chitchat, `chitchat/tests/perf_test.rs`, `test_bandwidth_10` and `_100`). There is
  none for 1,000 nodes.
- memberlist: the results of Serf's convergence simulator for its defaults of three nodes every 0.2
  s (hashicorp/serf, `website/source/javascripts/simulator.js`): the time to reach 99.99 % of the
  nodes, and a node's maximum traffic. memberlist sends values and state above 1,400 bytes by other
  means.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import random
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from consensus.rows import row, save

from conveyor_control import ChitchatKv, GossipConfig, GossipNode, NodeId, NodeInfo
from conveyor_control.core.gossip.messages import Delta
from conveyor_control.core.gossip.node_values import Update
from conveyor_control.testing.simulated_network import SimulatedNetwork
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

Rows = list[dict[str, Any]]
Figures = dict[str, float]

SIZES = (10, 100, 1_000)
QUIET_SECONDS = 5
CHANGES = 3
UNITS = {
    "a new node and all others know each other": "s",
    "a new value reaches every node": "s",
    "every node suspects a dead node": "s",
    "sent by an idle node": "bytes/s",
    "CPU time of an idle node": "ms/s",
}
CHITCHAT = {10: 15_000, 100: 120_000}
MEMBERLIST_BYTES = 42_000
MEMBERLIST_SECONDS = {10: 0.8, 100: 1.0, 1_000: 1.2}


async def _until(done: Callable[[], bool]) -> float:
    """Return the simulated seconds until `done()` is true, to within 20 ms."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while not done():
        await asyncio.sleep(0.02)
    return loop.time() - began


async def _measure(size: int, chance: random.Random) -> Figures:
    network = SimulatedNetwork(chance, delay=0.001)
    seeds = [f"host-{who}:1" for who in range(1, 4)]
    nodes = []
    for who in range(1, size + 1):
        address = f"host-{who}:1"
        config = GossipConfig(listen=address, advertise=address, seeds=seeds)
        info = NodeInfo(NodeId(who), address=address)
        nodes.append(GossipNode(info, config, network=network, clock=LoopClock(), chance=chance))
    for node in nodes[1:]:
        await node.start()
    _introduce(nodes[1:])
    await asyncio.sleep(5)
    await nodes[0].start()
    figures = {
        "a new node and all others know each other": await _until(
            lambda: (
                len(nodes[0].members.value) == size - 1
                and all(nodes[0].info.node_id in node.gossip.nodes for node in nodes)
            )
        )
    }
    await asyncio.sleep(5)
    sent, began = network.bytes, time.process_time()
    await asyncio.sleep(QUIET_SECONDS)
    used = time.process_time() - began
    figures["sent by an idle node"] = (network.bytes - sent) / size / QUIET_SECONDS
    figures["CPU time of an idle node"] = 1_000 * used / size / QUIET_SECONDS
    figures["a new value reaches every node"] = (
        sum([await _spread(nodes, f"key-{turn}") for turn in range(CHANGES)]) / CHANGES
    )
    await nodes.pop().stop()
    figures["every node suspects a dead node"] = await _until(
        lambda: all(not node.gossip.nodes[size].live for node in nodes)
    )
    for node in nodes:
        await node.stop()
    return figures


def _introduce(nodes: list[GossipNode]) -> None:
    """Make all nodes know each other, as in a long-running cluster."""
    selves = [node.gossip.me for node in nodes]
    updates = [
        Update(*me.progress[:3], 0, me.values.version, 0, list(me.values.entries.values()))
        for me in selves
    ]
    for node in nodes:
        node.gossip.receive(Delta(updates), asyncio.get_running_loop().time())
        node.gossip.news()  # Discard the resulting events.


async def _spread(nodes: list[GossipNode], key: str) -> float:
    writer = nodes[len(nodes) // 2]
    await ChitchatKv.from_handle(writer).write(key, "a new value")
    who = writer.info.node_id
    waiting = list(nodes)

    def all_have_it() -> bool:
        while waiting and waiting[-1].gossip.nodes[who].values.get(key):
            waiting.pop()
        return not waiting

    return await _until(all_have_it)


def run(sizes: tuple[int, ...] = SIZES) -> Rows:
    """Measure clusters of these sizes; return a row for each figure."""
    rows = []
    for size in sizes:
        figures = run_simulated(lambda chance, size=size: _measure(size, chance), seed=1)
        gc.collect()
        for metric, value in figures.items():
            baseline = CHITCHAT.get(size) if metric.startswith("sent") else None
            one = row(f"{size} nodes", metric, UNITS[metric], [value], baseline, bench="gossip")
            rows.append(one)
    return rows


def table(rows: Rows) -> str:
    """Format the figures as a table, together with the published ones."""
    sizes = list(dict.fromkeys(one["case"] for one in rows))
    found = {(one["metric"], one["case"]): one["median"] for one in rows}
    lines = {
        f"{metric} ({unit})": [f"{found[metric, size]:,.3g}" for size in sizes]
        for metric, unit in UNITS.items()
    }
    counts = [int(size.split()[0]) for size in sizes]
    lines["memberlist, published: until 99.99 % know (s)"] = [
        str(MEMBERLIST_SECONDS.get(count, "")) for count in counts
    ]
    lines["memberlist, published: at most (bytes/s)"] = [f"{MEMBERLIST_BYTES:,}"] * len(sizes)
    lines["chitchat, published: at most (bytes/s)"] = [
        f"{CHITCHAT[count]:,}" if count in CHITCHAT else "-" for count in counts
    ]
    width = max(map(len, lines))
    head = [" " * width, *(f"{size:>12}" for size in sizes)]
    body = [[f"{name:<{width}}", *(f"{v:>12}" for v in cells)] for name, cells in lines.items()]
    return "\n".join("  ".join(line) for line in [head, *body])


def main() -> int:
    """Measure what was asked for; return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, nargs="*", default=SIZES, help="sizes of clusters")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    rows = run(tuple(options.nodes))
    print(table(rows))
    save(rows, options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
