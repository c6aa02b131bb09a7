"""Inject faults into five Raft nodes, and check that their history is linearizable.

    python -m harness.nemesis --runs 30 --seconds 40 --json FILE

The faults are two-way and one-way partitions, packet loss, paused and killed processes, and
wall-clock jumps. The nodes are real processes with real disks, sockets and certificates, which are
renewed during the run. Clients continuously write, read and compare-and-set registers. Their
history must be linearizable (Herlihy and Wing), and all nodes must converge after the last fault.

A seed determines the faults and their timing, and every run ends with all faults healed. An
undecided history counts as a failure. To validate the harness, a first run uses non-linearizable
reads and must be caught.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from conveyor_raft.testing.certificates import Authority
from conveyor_raft.testing.histories import RegisterModel
from conveyor_raft.testing.linearizability import Answer, check
from harness import wall_clock
from harness.namespaces import network, why_not
from harness.raft_hosts import RaftHost, raft_hosts
from harness.register_clients import RegisterClients

NODES = 5
CLIENTS = 10
_FAULT_SECONDS = (1.0, 4.0)
_CALM_SECONDS = (0.5, 1.5)
_CONVERGE_SECONDS = 60.0
_STATUS_SECONDS = 5.0
SAFE_READS = ("linearizable", "linearizable", "lease")
UNSAFE_READS = ("local",)


@dataclass
class Report:
    """The parameters and findings of one run."""

    seed: int
    verdict: str = ""
    explanation: str = ""
    steps: int = 0
    operations: int = 0
    outcomes: dict[str, int] = field(default_factory=dict)
    faults: dict[str, int] = field(default_factory=dict)
    terms: int = 0
    longest_silence_seconds: float = 0.0
    converged_after_seconds: float = 0.0
    check_seconds: float = 0.0
    all_seconds: float = 0.0

    @property
    def good(self) -> bool:
        """Whether the history is linearizable."""
        return self.verdict == Answer.LINEARIZABLE.value


class Nemesis:
    """Injects faults into nodes and heals them."""

    def __init__(
        self, nodes: Sequence[RaftHost], chance: random.Random, authority: Authority
    ) -> None:
        self._nodes = list(nodes)
        self._chance = chance
        self._authority = authority
        self.counts: Counter[str] = Counter()
        self.kinds: dict[str, Callable[[], Awaitable[None]]] = {
            "halves": self._halves,
            "leader cut off": self._leader_cut_off,
            "leader hears nobody": self._leader_deaf,
            "nobody hears the leader": self._leader_mute,
            "a follower hears nobody": self._follower_deaf,
            "ring": self._ring,
            "loss": self._loss,
            "leader paused": self._leader_paused,
            "two paused": self._two_paused,
            "leader killed": self._leader_killed,
            "certificates renewed": self._certificates_renewed,
        }
        if all(node.clock for node in nodes):
            self.kinds["clocks jump"] = self._clocks_jump

    async def run(self, seconds: float) -> None:
        """Inject one fault at a time, using each kind about equally often."""
        end = time.monotonic() + seconds
        kinds: list[str] = []
        while time.monotonic() < end:
            if not kinds:
                kinds = list(self.kinds)
                self._chance.shuffle(kinds)
            kind = kinds.pop()
            self.counts[kind] += 1
            await self.kinds[kind]()
            await asyncio.sleep(self._chance.uniform(*_FAULT_SECONDS))
            await self.heal()
            await asyncio.sleep(self._chance.uniform(*_CALM_SECONDS))

    async def heal(self) -> None:
        """Heal all faults except clock jumps."""
        for node in self._nodes:
            node.host.filter.drop({})
            if node.paused:
                node.resume()
        for node in self._nodes:
            if not node.running:
                await node.start()

    async def leader(self) -> RaftHost:
        """Return the leader of the latest term, or a random node if there is none."""
        answers = await asyncio.gather(
            *(node.ask("status", seconds=_STATUS_SECONDS) for node in self._nodes)
        )
        leads = [
            (answer["result"]["term"], node)
            for answer, node in zip(answers, self._nodes, strict=True)
            if "result" in answer and answer["result"]["role"] == "leader"
        ]
        if not leads:
            return self._chance.choice(self._nodes)
        return max(leads, key=lambda lead: lead[0])[1]

    async def _halves(self) -> None:
        some = self._chance.sample(self._nodes, self._chance.choice((1, 2)))
        self._separate(some)

    async def _leader_cut_off(self) -> None:
        self._separate([await self.leader()])

    async def _leader_deaf(self) -> None:
        self._deafen(await self.leader())

    async def _leader_mute(self) -> None:
        leader = await self.leader()
        for node in self._nodes:
            if node is not leader:
                node.host.filter.drop({leader.host.address: 100})

    async def _follower_deaf(self) -> None:
        leader = await self.leader()
        self._deafen(self._chance.choice([node for node in self._nodes if node is not leader]))

    async def _ring(self) -> None:
        """Let each node reach only its two neighbors, so that each sees a different majority."""
        order = self._chance.sample(self._nodes, len(self._nodes))
        for place, node in enumerate(order):
            near = {order[place - 1], node, order[(place + 1) % len(order)]}
            self._drop_from(node, [other for other in order if other not in near])

    async def _loss(self) -> None:
        share = self._chance.choice((5, 15, 30))
        for node in self._nodes:
            self._drop_from(node, [other for other in self._nodes if other is not node], share)

    async def _leader_paused(self) -> None:
        (await self.leader()).pause()

    async def _two_paused(self) -> None:
        for node in self._chance.sample(self._nodes, 2):
            node.pause()

    async def _leader_killed(self) -> None:
        await (await self.leader()).kill()

    async def _certificates_renewed(self) -> None:
        for node in self._nodes:
            self._authority.write(node.folder, node.node_id)

    async def _clocks_jump(self) -> None:
        for node in self._chance.sample(self._nodes, 3):
            assert node.clock is not None
            node.clock.shift(self._chance.choice((-1, 1)) * self._chance.uniform(1, 3_600))

    def _separate(self, some: Sequence[RaftHost]) -> None:
        others = [node for node in self._nodes if node not in some]
        for node in self._nodes:
            self._drop_from(node, others if node in some else some)

    def _deafen(self, node: RaftHost) -> None:
        self._drop_from(node, [other for other in self._nodes if other is not node])

    def _drop_from(self, node: RaftHost, senders: Sequence[RaftHost], share: int = 100) -> None:
        node.host.filter.drop({sender.host.address: share for sender in senders})


async def run(
    seed: int,
    seconds: float,
    folder: Path,
    *,
    library: Path | None,
    reads: Sequence[str] = SAFE_READS,
) -> Report:
    """Run one cluster with faults, and check its clients' history."""
    chance = random.Random(seed)
    report = Report(seed)
    started = time.monotonic()
    authority = Authority()
    with network(NODES) as hosts:
        async with raft_hosts(hosts, folder, library, authority) as nodes:
            nemesis = Nemesis(nodes, chance, authority)
            clients = RegisterClients(nodes, chance, reads)
            await _converge(nodes)
            async with asyncio.TaskGroup() as group:
                group.create_task(clients.run(CLIENTS))
                await nemesis.run(seconds)
                clients.stop()
            healed = time.monotonic()
            await clients.read_all()
            report.terms = await _converge(nodes)
            report.converged_after_seconds = round(time.monotonic() - healed, 2)
    began = time.monotonic()
    verdict = check(RegisterModel(), clients.history)
    report.check_seconds = round(time.monotonic() - began, 2)
    report.verdict, report.steps = verdict.answer.value, verdict.steps
    if not verdict:
        report.explanation = verdict.explain()
        lines = [f"{one.key} {one}\n" for one in clients.history]
        (folder / "history.txt").write_text("".join(lines))
    report.operations = len(clients.history)
    report.outcomes = dict(clients.outcomes)
    report.faults = dict(nemesis.counts)
    report.all_seconds = round(time.monotonic() - started, 1)
    report.longest_silence_seconds = round(clients.longest_silence, 2)
    return report


async def _converge(nodes: Sequence[RaftHost]) -> int:
    """Wait until all nodes have the same applied index and state; return the term."""
    async with asyncio.timeout(_CONVERGE_SECONDS):
        while True:
            answers = await asyncio.gather(
                *(node.ask("status", seconds=_STATUS_SECONDS) for node in nodes)
            )
            known = [answer["result"] for answer in answers if "result" in answer]
            roles = [one["role"] for one in known]
            states = {(one["applied"], one["digest"]) for one in known}
            if len(known) == len(nodes) and len(states) == 1 and "leader" in roles:
                return int(max(one["term"] for one in known))
            applied = {one["applied"] for one in known}
            if len(known) == len(nodes) and len(applied) == 1 and len(states) > 1:
                raise AssertionError(f"nodes at index {applied} are in different states: {states}")
            await asyncio.sleep(0.1)


def main() -> int:
    """Do the requested runs, and return 1 if any fails."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--runs", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=40.0, help="duration of faults per run")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first run")
    parser.add_argument("--json", type=Path, help="append the reports as JSON lines")
    parser.add_argument("--keep", type=Path, help="directory for logs and data")
    chosen = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that everything is cleaned up
    if reason := why_not():
        print(f"skipped: {reason}")
        return 0
    with tempfile.TemporaryDirectory() as temporary:
        folder = chosen.keep or Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        library = wall_clock.build(folder)
        if isinstance(library, str):
            print(f"skipped: {library}")
        return _run_all(chosen, folder, library if isinstance(library, Path) else None)


def _run_all(chosen: argparse.Namespace, folder: Path, library: Path | None) -> int:
    blind = asyncio.run(
        run(chosen.seed, 30.0, folder / "blind", library=library, reads=UNSAFE_READS)
    )
    if blind.verdict != Answer.VIOLATED.value:
        print(f"the harness is blind: local reads were found {blind.verdict}")
        return 1
    print(f"local reads are caught: {blind.verdict} in {blind.operations} operations", flush=True)
    reports = []
    for seed in range(chosen.seed, chosen.seed + chosen.runs):
        report = asyncio.run(run(seed, chosen.seconds, folder / str(seed), library=library))
        reports.append(report)
        line = json.dumps(asdict(report))
        print(line, flush=True)
        if chosen.json:
            with chosen.json.open("a") as file:
                file.write(line + "\n")
    print(summary(reports))
    return 0 if all(report.good for report in reports) else 1


def summary(reports: Sequence[Report]) -> str:
    """Summarize all runs in a few lines."""
    verdicts = Counter(report.verdict for report in reports)
    faults: Counter[str] = Counter()
    outcomes: Counter[str] = Counter()
    for report in reports:
        faults.update(report.faults)
        outcomes.update(report.outcomes)
    silences = sorted(report.longest_silence_seconds for report in reports)
    return "\n".join(
        [
            f"{len(reports)} runs: {dict(verdicts)}",
            f"operations: {sum(report.operations for report in reports):,} {dict(outcomes)}",
            f"faults: {sum(faults.values())} {dict(faults)}",
            f"longest time without a write: median {silences[len(silences) // 2]} s,"
            f" most {silences[-1]} s",
        ]
    )


if __name__ == "__main__":
    sys.exit(main())
