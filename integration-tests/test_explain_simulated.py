"""Under seeded faults, everything that `explain` states agrees with the simulator's ledger."""

from collections import Counter
from functools import partial
from random import Random

import pytest

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.records.evidence import Evidence
from conveyor_sidecar.core.journal.search import Query
from conveyor_sidecar.core.options import EngineOptions
from conveyor_sidecar.core.table import Slow
from conveyor_sidecar.record_traces import searched
from sidecar_harness import simulator
from sidecar_harness.records import expected_ends, source_name, source_place
from sidecar_harness.router import PIPELINE
from sidecar_harness.scenario import SEEK, scenario
from sidecar_harness.table_sources import rows_of

STRIDE = 3
"""The distance between the simulated source's offsets."""


class Inquirer:
    """Explains random records while a world runs, and checks each result."""

    def __init__(self, seen, forgetful, world, ledger, sidecars):
        self.seen, self.forgetful = seen, forgetful
        self.world, self.ledger, self.sidecars = world, ledger, sidecars
        self.chance = Random(0)
        for delay_ms in [*range(20, 1_000, 40), *range(1_000, 30_000, 1_000)]:
            world.after(delay_ms, self.inquire)

    def explain(self, partition, offset):
        plan, committed = self.ledger.scenario, self.ledger.committed[partition]
        position = Position(ordinal=STRIDE * committed)
        stages = {name: name for name in plan.stages}
        evidence = Evidence("reader", partition, offset, stages, position, bool(plan.tables))
        offsets = [offset]
        for _ in range(2):
            query = Query(PIPELINE, 0, "reader", partition, offsets)
            for name, one in self.sidecars.items():
                if one.engine is None:
                    evidence.silent[name] = "is down"
                else:
                    evidence.responses[name] = searched(one.engine.snapshot(query), 0)
            if evidence.table is None:
                break
            offsets = [offset, *(set(evidence.table.offsets) - {offset})]
        return evidence.outcome()

    def inquire(self):
        ledger, plan = self.ledger, self.ledger.scenario
        partition = self.chance.choice(ledger.partitions)
        index = self.chance.randrange(min(plan.records, ledger.read[partition] + 3))
        found = self.explain(partition, STRIDE * index)
        self.seen.update([found.outcome, *(f"step {step.kind}" for step in found.steps)])

        def stages(ends):
            return {
                stage
                for stage, name in ends
                if source_place(name)[0] == partition and index in rows_of(name)
            }

        written = stages([*ledger.written, *ledger.rewritten])
        assert set(found.written_by) <= written, found
        assert found.outcome != "no-record", found
        if found.outcome == "not-read":
            assert index >= ledger.committed[partition], found
        if not plan.tables:
            self.check_record(found, source_name(partition, index), stages(ledger.dead))
            assert not self.explain(partition, STRIDE * index + 1).steps
        elif found.outcome == "filtered" and SEEK not in plan.faults:
            assert not written, found

    def check_record(self, found, name, dead):
        plan = self.ledger.scenario
        kinds = {step.kind for step in found.steps}
        ways = expected_ends(plan.stages, "reader", name, set())
        buried = {step.stage for step in found.steps if step.kind in ("dead-lettered", "removed")}
        assert buried <= dead, found
        assert "dropped" not in kinds or Slow.DROP in plan.slow.values(), found
        if found.outcome in ("filtered", "consumed"):
            assert not ways, found
        if found.outcome == "written" and found.complete and "dropped" not in kinds:
            assert set(found.written_by) == {way[-1][0] for way in ways}, found
            ended = {*self.ledger.written, *self.ledger.rewritten}
            assert ended.issuperset(way[-1] for way in ways), found
        if not (self.forgetful or dead or plan.faults - {"cut", "repeat", "router-outage"}):
            self.seen["certain"] += 1
            assert found.complete, found


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seeds", [15, pytest.param(200, marks=pytest.mark.long)])
def test_explanations_agree_with_the_ledger(monkeypatch: pytest.MonkeyPatch, seeds: int) -> None:
    """No statement is false, even with a tiny journal, and without failures none is missing."""
    seen: Counter[str] = Counter()
    redriver = simulator.Redriver

    def watched(forgetful, world, ledger, router, sidecars):
        Inquirer(seen, forgetful, world, ledger, sidecars)
        return redriver(world, ledger, router, sidecars)

    for seed in range(seeds):
        if not scenario(seed).stable_offsets:
            continue
        small = {"journal_bytes": 20_000} if seed % 3 == 0 else {}
        monkeypatch.setattr(
            "sidecar_harness.scenario.EngineOptions", partial(EngineOptions, **small)
        )
        monkeypatch.setattr(simulator, "Redriver", partial(watched, bool(small)))
        problem = simulator.run(seed).problem
        assert not problem, f"seed {seed}: {problem}"
    assert seen.keys() >= {"not-read", "in-flight", "written", "unknown"}
    assert seeds < 200 or seen.keys() >= {"filtered", "dropped", "step spilled", "certain"}
