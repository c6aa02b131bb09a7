"""Commit throughput of three durable nodes in three processes, compared with PySyncObj.

Values have 256 bytes and are replicated over loopback. The proposers are tasks in the leader's
process, and each waits for its result before it proposes again. `propose_many` submits 1,024
commands at a time. The baseline is PySyncObj with a journal file, driven the same way through
callbacks. It never flushes its journal, so a second baseline makes it flush after each entry.

The results also have the CPU time per commit of the leader and its followers, and the machine's
calibration (see `machine`).
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import statistics
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from chain.earlier import Earlier

from consensus import machine
from consensus.processes import Cluster, NodeProcess, say
from consensus.processor_time import processor_seconds
from consensus.rows import row, summary
from conveyor_raft import RaftConfig, RaftNode

PROPOSERS = (1, 64, 1_024)
MANY = 1_024
CASES = (*PROPOSERS, 0)
"""The numbers of concurrent proposers. 0 means four concurrent `propose_many` calls."""
VALUE = b"x" * 256
WARM_UP_SECONDS = 1.0
START_SECONDS = 30.0
FIGURES = (
    ("rate", "commits/s"),
    ("p50", "ms"),
    ("p99", "ms"),
    ("CPU time, all nodes", "µs/commit"),
    ("CPU time, leader", "µs/commit"),
    ("CPU time, each follower", "µs/commit"),
)


# conveyor-raft


class Discard:
    """A minimal state machine that only counts entries."""

    def __init__(self) -> None:
        self.state = 0

    def apply(self, entry: Any) -> int:
        self.state += 1
        return self.state

    def snapshot(self) -> bytes:
        return self.state.to_bytes(8, "little")

    def restore(self, data: bytes) -> None:
        self.state = int.from_bytes(data, "little")

    def encode_command(self, command: bytes) -> bytes:
        return command

    def decode_command(self, data: bytes) -> bytes:
        return data


async def measure(node: Any, proposers: int, seconds: float) -> dict[str, float]:
    """Let the proposers run for a while; return the rate and the latencies in ms."""
    latencies: list[float] = []
    until = time.perf_counter() + seconds

    async def one() -> None:
        while (begin := time.perf_counter()) < until:
            await node.propose(VALUE)
            latencies.append(time.perf_counter() - begin)

    async def many() -> None:
        commands = [VALUE] * MANY
        while (begin := time.perf_counter()) < until:
            await node.propose_many(commands)
            latencies.extend([time.perf_counter() - begin] * MANY)

    begin = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for _ in range(proposers or 4):
            group.create_task(one() if proposers else many())
    return summary(latencies, time.perf_counter() - begin)


async def serve(
    number: int, addresses: list[str], folder: Path, node_type: type[RaftNode] = RaftNode
) -> None:
    """Run one node until its standard input ends."""
    config = RaftConfig(
        node_id=number,
        data_dir=folder / str(number),
        listen_address=addresses[number - 1],
        election_timeout_min_ms=1000,
        election_timeout_max_ms=2000,
        heartbeat_interval_ms=200,
        propose_timeout_ms=30_000,
    )
    async with node_type(config, Discard(), addresses) as node:
        await node.wait_for_leader(START_SECONDS)
        say({"ready": number})
        while line := await asyncio.to_thread(sys.stdin.readline):
            match json.loads(line):
                case ["leads"]:
                    say({"leads": node.is_leader})
                case ["measure", proposers, seconds]:
                    say(await measure(node, proposers, seconds))


# PySyncObj


def serve_pysyncobj(number: int, addresses: list[str], folder: Path, *, durable: bool) -> None:
    """Run one PySyncObj node. Its callbacks run on its own thread."""
    from pysyncobj import SyncObj, SyncObjConf, replicated  # noqa: PLC0415 - may be missing
    from pysyncobj.journal import FileJournal  # noqa: PLC0415

    if durable:
        add = FileJournal.add

        def add_and_flush(journal: Any, *entry: Any) -> None:
            add(journal, *entry)
            journal.flush()

        FileJournal.add = add_and_flush

    class Values(SyncObj):  # type: ignore[misc]
        def __init__(self) -> None:
            own = addresses[number - 1]
            journal = str(folder / f"journal-{number}")
            others = [address for address in addresses if address != own]
            super().__init__(own, others, SyncObjConf(journalFile=journal))
            self.count = 0

        @replicated  # type: ignore[misc]
        def add(self, value: bytes) -> int:
            self.count += 1
            return self.count

    node = Values()
    until = time.monotonic() + START_SECONDS
    while node._getLeader() is None and time.monotonic() < until:
        time.sleep(0.05)
    say({"ready": number})
    for line in sys.stdin:
        match json.loads(line):
            case ["leads"]:
                say({"leads": node._getLeader() is not None and node._isLeader()})
            case ["measure", outstanding, seconds]:
                say(measure_callbacks(node.add, outstanding, seconds))


def measure_callbacks(
    propose: Callable[..., None], outstanding: int, seconds: float
) -> dict[str, float]:
    """Like `measure`, for an API that reports results through callbacks."""
    latencies: list[float] = []
    begin = time.perf_counter()
    until = begin + seconds
    open_calls = outstanding
    finished = threading.Event()

    def start() -> None:
        since = time.perf_counter()

        def done(result: Any, error: Any) -> None:
            nonlocal open_calls
            now = time.perf_counter()
            if not error:
                latencies.append(now - since)
            if now < until:
                start()
            else:
                open_calls -= 1
                if not open_calls:
                    finished.set()

        propose(VALUE, callback=done)

    for _ in range(outstanding):
        start()
    finished.wait(seconds + 30)
    return summary(latencies, time.perf_counter() - begin)


# Measurements


def measure_kind(
    kind: str, cases: tuple[int, ...], runs: int, seconds: float
) -> dict[int, list[dict[str, float]]]:
    """Measure each case `runs` times on the current leader."""
    cluster = Cluster(kind)
    try:
        results: dict[int, list[dict[str, float]]] = {}
        for case in cases:
            cluster.leader().ask("measure", case, WARM_UP_SECONDS)
            results[case] = [measure_once(cluster, case, seconds) for _ in range(runs)]
        return results
    finally:
        cluster.close()


def measure_once(cluster: Cluster, case: int, seconds: float) -> dict[str, float]:
    """Measure a case on the leader, including the CPU time per commit."""

    def used(node: NodeProcess) -> float:
        return processor_seconds(node.process.pid) * 1e6

    leader = cluster.leader()
    before = {number: used(node) for number, node in cluster.nodes.items()}
    began = time.monotonic()
    found: dict[str, float] = leader.ask("measure", case, seconds)
    # The benchmarks of some earlier commits do not report the count.
    commits = max(found["rate"] * (time.monotonic() - began), 1)
    spent = {number: used(node) - before[number] for number, node in cluster.nodes.items()}
    followers = [one for number, one in spent.items() if number != leader.number]
    found["CPU time, all nodes"] = sum(spent.values()) / commits
    found["CPU time, leader"] = spent[leader.number] / commits
    found["CPU time, each follower"] = statistics.mean(followers) / commits
    return found


def case_name(proposers: int) -> str:
    """Return the name of a case in the table."""
    if not proposers:
        return f"propose_many of {MANY:,}, 4 in flight"
    return "1 proposer" if proposers == 1 else f"{proposers:,} proposers"


def run(runs: int, seconds: float) -> list[dict[str, Any]]:
    """Measure the machine, conveyor-raft and PySyncObj; return the result rows."""
    rows, python_us, flush_ms = machine.run()
    ours = measure_kind("commits", CASES, runs, seconds)
    peer: dict[int, list[dict[str, float]]] = {}
    durable: dict[int, list[dict[str, float]]] = {}
    if importlib.util.find_spec("pysyncobj") is None:
        print("raft: skipped the comparison with PySyncObj: pysyncobj is not installed")
    else:
        peer = measure_kind("pysyncobj", PROPOSERS, runs, seconds)
        durable = measure_kind("pysyncobj-durable", PROPOSERS, runs, seconds)
    for proposers, measured in ours.items():
        name = case_name(proposers)
        for metric, unit in FIGURES:
            values = [one[metric] for one in measured]
            rows.append(row(name, metric, unit, values, _median(peer, proposers, metric)))
        if proposers in durable:
            rates = [one["rate"] for one in measured]
            baseline = _median(durable, proposers, "rate")
            rows.append(row(f"{name}, PySyncObj flushing", "rate", "commits/s", rates, baseline))
        spent = [one["CPU time, all nodes"] for one in measured]
        case = f"{name}, in rounds of Python"
        rows.append(row(case, "CPU time, all nodes", "µs/commit", spent, python_us))
        if proposers == 1:
            rows.append(in_flushes(name, measured, flush_ms))
    return rows


def in_flushes(name: str, measured: Sequence[dict[str, float]], flush_ms: float) -> dict[str, Any]:
    """Return the latency of one durable write, relative to one disk flush."""
    p50 = [one["p50"] for one in measured]
    return row(f"{name}, in flushes of the disk", "p50", "ms", p50, flush_ms)


def run_isolated(runs: int, seconds: float, cases: Sequence[int]) -> list[dict[str, Any]]:
    """Compare `IsolatedRaftNode` with `RaftNode` in alternating runs."""
    with Cluster("isolated") as isolated, Cluster("commits") as plain:
        return in_turns("IsolatedRaftNode", (isolated, plain), runs, seconds, cases)


def run_beside(
    before: Earlier, runs: int, seconds: float, cases: Sequence[int]
) -> list[dict[str, Any]]:
    """Compare `RaftNode` with that of an earlier commit in alternating runs."""
    rows, _, flush_ms = machine.run()
    with Cluster("commits") as today, Cluster("commits", before=before) as then:
        name, clusters = f"compared with {before.commit}", (today, then)
        rows += in_turns(name, clusters, runs, seconds, cases, flush_ms=flush_ms)
    return rows


def in_turns(
    name: str,
    clusters: tuple[Cluster, Cluster],
    runs: int,
    seconds: float,
    cases: Sequence[int],
    *,
    flush_ms: float | None = None,
) -> list[dict[str, Any]]:
    """Measure two clusters in alternating runs, so that background load affects both.

    Returns the first cluster's rows, with the second as the baseline.
    """
    rows = []
    for proposers in cases:
        for cluster in clusters:
            cluster.leader().ask("measure", proposers, WARM_UP_SECONDS)
        turns = [
            [measure_once(cluster, proposers, seconds) for cluster in clusters] for _ in range(runs)
        ]
        for metric, unit in FIGURES:
            own, others = ([turn[of][metric] for turn in turns] for of in (0, 1))
            case = f"{name}, {case_name(proposers)}"
            rows.append(row(case, metric, unit, own, statistics.median(others)))
        if proposers == 1 and flush_ms is not None:
            rows.append(in_flushes(case_name(proposers), [turn[0] for turn in turns], flush_ms))
    return rows


def _median(
    measured: dict[int, list[dict[str, float]]], proposers: int, metric: str
) -> float | None:
    runs = measured.get(proposers)
    return statistics.median(one[metric] for one in runs) if runs else None
