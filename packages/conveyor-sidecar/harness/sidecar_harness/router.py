"""The simulated routers, which hold assignments, terms and committed positions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from dataclasses import replace as changed

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.effects import PositionCommit, QuarantineRecord
from conveyor_sidecar.core.events import PositionRefusal
from conveyor_sidecar.core.stage.quarantine import Quarantine
from conveyor_sidecar.core.table import (
    NO_CUTS,
    BatchPolicy,
    CutPlan,
    Edge,
    Instance,
    Order,
    Pipeline,
    RetryPolicy,
    Slow,
    SourcePartition,
    Stage,
    StageKind,
    Table,
    TableOutput,
    WatermarkPolicy,
    pushed_partition,
)
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.protection import protected
from sidecar_harness.records import DISORDER_MS, names_of, takes
from sidecar_harness.scenario import Scenario
from sidecar_harness.services import ADVANCED, position_index, position_of
from sidecar_harness.world import World

PIPELINE = "sim"
INSTANCES_MAX = 3
"""Of one stage."""


@dataclass(slots=True)
class _Position:
    term: int
    ordinal: int = 0
    position: bytes = b""
    finished: bool = False
    replay_term: int = 0
    plan: CutPlan = NO_CUTS

    def merge(self, commit: PositionCommit) -> None:
        """Add a commit's cut plan, and discard what the position has passed."""
        ordinal = max(self.ordinal, commit.ordinal)
        ranges = sorted({*self.plan.ranges, *commit.cut_plan.ranges})
        horizon = max(self.plan.horizon, commit.cut_plan.horizon)
        ahead = tuple(one for one in ranges if one[0] >= ordinal)
        self.plan = CutPlan(ahead, horizon) if horizon > ordinal else NO_CUTS


class Router:
    """The replicated state of the router cluster.

    Args:
        world: The clock.
        ledger: Receives every committed position.
        boots: The current boot of every sidecar.
    """

    def __init__(self, world: World, ledger: Ledger, boots: dict[str, int]) -> None:
        self._world = world
        self._ledger = ledger
        self._scenario: Scenario = ledger.scenario
        self.boots = boots
        self.revision = 1
        self.up = True
        self.readers: dict[str, int] = {}
        self.revoked: dict[str, int] = {}
        """The revoked partitions, with the table revision that first announced each."""
        self._leaving: set[int] = set()
        self.leaving: dict[tuple[str, int], int] = {}
        """The draining instances, with the table revision that first announced each."""
        self._term = 1
        self._version = 1
        self._instances: dict[tuple[str, int], Instance] = {}
        self._positions: dict[str, _Position] = {}
        sidecars = sorted(boots)
        for stage, count in self._scenario.parallelism.items():
            for index in range(count):
                self._place(stage, index, world.chance.choice(sidecars))
        for partition in ledger.partitions:
            self._positions[partition] = _Position(self._next_term())
            self.readers[partition] = len(self.readers) % self._scenario.parallelism["reader"]
        self._stages = {name: self._stage(name) for name in self._scenario.stages}
        self._poison: dict[str, set[tuple[bytes, int]]] = {}
        self._edges = tuple(
            Edge(
                stage.name,
                target,
                order=self._scenario.orders.get(f"{stage.name}>{target}", Order.NONE),
                slow=self._scenario.slow.get(f"{stage.name}>{target}", Slow.BLOCK),
                spill_bytes=20_000,
                timeout_ms=300,
                condition=_condition(f"{stage.name}>{target}") if target in stage.picky else None,
            )
            for stage in self._scenario.stages.values()
            for target in stage.targets
        )

    def runs(self, stage: str) -> list[str]:
        """The sidecars that run a stage."""
        return [i.sidecar_id for i in self._instances.values() if i.stage == stage]

    def table(self, sidecar: str) -> Table:
        """The table of one sidecar."""
        mine = [
            instance.index
            for instance in self._instances.values()
            if instance.stage == "reader" and instance.sidecar_id == sidecar
        ]
        partitions = [
            self._partition(name)
            for name in self._ledger.partitions
            if self.readers[name] in mine and not self._scenario.pushed
        ]
        if self._scenario.pushed:
            partitions = [pushed_partition(self._instances["reader", index]) for index in mine]
        pipeline = Pipeline(
            PIPELINE,
            self._version,
            self._stages,
            self._edges,
            tuple(
                changed(instance, leaving=key in self.leaving)
                for key, instance in self._instances.items()
            ),
            tuple(partitions),
            is_exactly_once=self._scenario.commit_marks,
        )
        return Table(self.revision, {PIPELINE: pipeline})

    def move(self, sidecar: str | None, live: list[str], stage: str = "") -> None:
        """Reassign a sidecar's work, or one random instance, under newer terms.

        Args:
            sidecar: The current owner, or None to move one random instance.
            live: The sidecars that can take the work.
            stage: Restricts the move to this stage.
        """
        if not live:
            return
        for key in list(self.leaving):
            if self._instances[key].sidecar_id == sidecar and stage in ("", key[0]):
                self.take_away(key)
        if sidecar is None:
            chosen = [self._world.chance.choice(sorted(self._instances))]
        else:
            mine = [key for key, one in self._instances.items() if one.sidecar_id == sidecar]
            chosen = [key for key in mine if stage in ("", key[0])]
        for name, index in chosen:
            self._place(name, index, self._world.chance.choice(live))
            if name == "reader":
                for partition in self._ledger.partitions:
                    if self.readers[partition] == index:
                        self._grant(partition, index)
        if chosen:
            self.revision += 1
            self._world.say(f"router moves {chosen}")

    def renew(self, sidecar: str) -> None:
        """Restart the instances of a sidecar in place after its services were down."""
        for (stage, index), instance in sorted(self._instances.items()):
            if instance.sidecar_id == sidecar and stage != "reader":
                self._place(stage, index, sidecar)
        self.revision += 1
        self._world.say(f"router renews the stages of {sidecar}")

    def hand_over(self, partitions: list[str], away_from: str = "") -> None:
        """Move partitions to other readers under newer terms, without moving instances."""
        readers = [i for i in self._instances.values() if i.stage == "reader"]
        stay = [i.index for i in readers if i.index not in self._leaving]
        others = [i.index for i in readers if i.index in stay and i.sidecar_id != away_from]
        for partition in partitions:
            self._grant(partition, self._world.chance.choice(others or stay))
        for index in self._leaving - set(self.readers.values()):
            del self._instances["reader", index]
            self._leaving.remove(index)
        self.revision += 1
        self._world.say(f"router hands {partitions} over")

    def revoke(self, partitions: list[str]) -> None:
        """Tell the owners of partitions to stop reading and drain them."""
        self.revision += 1
        for partition in partitions:
            self.revoked.setdefault(partition, self.revision)
        self._world.say(f"router revokes {partitions}")

    def keep(self, partition: str) -> bool:
        """Cancel a revocation without a new term, and return whether there was one."""
        if partition not in self.revoked or self.readers[partition] in self._leaving:
            return False
        del self.revoked[partition]
        self.revision += 1
        self._world.say(f"router leaves {partition} where it is")
        return True

    def seek(self, partition: str, index: int) -> int:
        """Make a partition's owner resume at a record under the next term, and return that."""
        stable, term = self._scenario.stable_offsets, self._next_term()
        position = position_of(index, stable)
        ordinal = int.from_bytes(position, "big") if stable else self._positions[partition].ordinal
        self._positions[partition] = _Position(term, ordinal, position, replay_term=term)
        self.revoked.pop(partition, None)
        self.revision += 1
        self._world.say(f"{partition} is read from {index} again")
        return term

    def scale_readers(self, sidecar: str) -> None:
        """Add a reader with a partition, or remove one that has released all of its own."""
        indexes = [index for stage, index in sorted(self._instances) if stage == "reader"]
        stay = [index for index in indexes if index not in self._leaving]
        if len(stay) > 1 and self._world.odds(0.5):
            self._leaving.add(stay[-1])
            self.revoke([name for name, index in self.readers.items() if index == stay[-1]])
            self.hand_over([])
        elif len(indexes) < INSTANCES_MAX and not self._scenario.pushed:
            free = min(index for index in range(INSTANCES_MAX) if index not in indexes)
            self._place("reader", free, sidecar)
            self.revoke([self._world.chance.choice(sorted(self.readers))])

    def owner_of(self, partition: str) -> str:
        """The sidecar that reads a partition."""
        return self._instances["reader", self.readers[partition]].sidecar_id

    def scale(self, live: list[str]) -> None:
        """Give a stage one instance more, or take the last one away."""
        stage = self._world.chance.choice([s for s in self._scenario.stages if s != "reader"])
        count = len(self.runs(stage))
        if count > 1 and (count == INSTANCES_MAX or self._world.odds(0.5)):
            del self._instances[stage, count - 1]
        else:
            self._place(stage, count, self._world.chance.choice(live))
        self.revision += 1
        self._world.say(f"router scales {stage} from {count}")

    def let_leave(self, keys: list[tuple[str, int]], live: list[str]) -> None:
        """Drain instances, and start replacements for stages that would have none."""
        self.revision += 1
        for key in keys:
            self.leaving.setdefault(key, self.revision)
        for stage in dict.fromkeys(stage for stage, _ in keys):
            if live and not self.staying(stage):
                self.grow(stage, self._world.chance.choice(live))
        self._world.say(f"router lets {keys} leave")

    def take_away(self, key: tuple[str, int]) -> None:
        """Remove a drained or dead instance of a stage that has other instances."""
        del self.leaving[key]
        if len(self.runs(key[0])) > 1:
            del self._instances[key]
            self.revision += 1
            self._world.say(f"router takes {key} away")

    def instances_on(self, sidecar: str) -> list[tuple[str, int]]:
        """The transforms and sinks that a sidecar runs."""
        placed = sorted(self._instances.items())
        return [key for key, one in placed if one.sidecar_id == sidecar and key[0] != "reader"]

    def host_of(self, key: tuple[str, int]) -> str:
        """The sidecar that runs an instance."""
        return self._instances[key].sidecar_id

    @property
    def stages(self) -> list[str]:
        """The transforms and sinks."""
        return [name for name in self._scenario.stages if name != "reader"]

    def staying(self, stage: str) -> list[int]:
        """Return the instances of a stage that are not draining."""
        return [
            i for of, i in sorted(self._instances) if of == stage and (of, i) not in self.leaving
        ]

    def grow(self, stage: str, sidecar: str) -> None:
        """Give a stage one instance more."""
        known = [index for of, index in self._instances if of == stage]
        free = min(index for index in range(len(known) + 1) if index not in known)
        self._place(stage, free, sidecar)
        self.revision += 1
        self._world.say(f"router adds {stage} {free}")

    def change(self) -> None:
        """Increment the pipeline's version without changing the assignment."""
        self._version += 1
        self._stages = {
            name: changed(one, load_balancing=self._scenario.load_balancing(name, self._version))
            for name, one in self._stages.items()
        }
        self.revision += 1
        self._world.say("the pipeline is changed")

    def quarantine(self, effect: QuarantineRecord) -> None:
        """Record a poison record of a stage."""
        known = self._poison.setdefault(effect.stage, set())
        known.add((effect.fingerprint, effect.size))
        stage = self._stages[effect.stage]
        self._stages = {
            **self._stages,
            effect.stage: changed(stage, quarantine=Quarantine.of(known)),
        }
        self.revision += 1
        self._world.say(f"{effect.stage} has {len(known)} quarantined records")

    def commit(self, positions: tuple[PositionCommit, ...]) -> tuple[PositionRefusal, ...]:
        """Commit positions, rejecting those of older owners."""
        refused: list[PositionRefusal] = []
        for commit in positions:
            name = commit.partition.partition
            known = self._positions[name]
            if commit.term < known.term:
                refused.append(PositionRefusal(commit.partition, known.term))
                continue
            known.merge(commit)
            if commit.ordinal < known.ordinal:
                continue
            known.ordinal = commit.ordinal
            known.position = commit.position
            known.finished = known.finished or commit.finished
            end = position_index(commit.position, self._scenario.stable_offsets)
            self._world.say(f"commit {name} {end} {commit.finished}")
            self._ledger.commit(name, end, commit.finished)
            if commit.finished and self._scenario.advances:
                stable = self._scenario.stable_offsets
                if commit.position != position_of(end, stable) + (b"" if stable else ADVANCED) or (
                    stable and commit.ordinal != 3 * end
                ):
                    raise Broken(f"{name} is committed as finished without its last position")
        return tuple(refused)

    def _grant(self, partition: str, index: int) -> None:
        self.readers[partition] = index
        self.revoked.pop(partition, None)
        self._positions[partition].term = self._next_term()

    def _place(self, stage: str, index: int, sidecar: str) -> None:
        boot = self.boots[sidecar]
        zone, weight = self._scenario.zone_and_weight(sidecar, stage, index)
        self._instances[stage, index] = Instance(
            stage,
            index,
            self._next_term(),
            sidecar,
            self._scenario.address(sidecar, boot),
            f"{sidecar}/{stage}",
            boot_id=f"{sidecar}-{boot}" if self._world.odds(0.5) else "",
            zone=zone,
            weight=weight,
        )

    def _partition(self, name: str) -> SourcePartition:
        known = self._positions[name]
        return SourcePartition(
            "reader",
            self.readers[name],
            name,
            known.term,
            resume=known.position,
            from_start=not known.position,
            next_ordinal=known.ordinal,
            finished=known.finished,
            draining=name in self.revoked,
            replay_term=known.replay_term,
            cut_plan=known.plan,
        )

    def _stage(self, name: str) -> Stage:
        stage = self._scenario.stages[name]
        policy = RetryPolicy(attempts=5, backoff_ms=10, backoff_max_ms=200)
        batch = BatchPolicy(
            records=2 * self._scenario.frame_records, bytes=4 * self._scenario.frame_bytes
        )
        made = Stage(name, StageKind(stage.kind), policy, batch, timeout_ms=300)
        made = protected(made, self._scenario.seed, self._version)
        spills = Slow.SPILL in self._scenario.slow.values()
        return changed(
            made,
            stable_offsets=self._scenario.stable_offsets,
            spills=spills,
            load_balancing=self._scenario.load_balancing(name, self._version),
            watermark=WatermarkPolicy(DISORDER_MS, self._scenario.idle_ms),
            table_output=self._table_output(name),
        )

    def _table_output(self, name: str) -> TableOutput:
        if not self._scenario.tables or name != "reader":
            return TableOutput.ROWS
        edges = [f"{name}>{target}" for target in self._scenario.stages[name].targets]
        keyed = Order.KEY in map(self._scenario.orders.get, edges)
        return TableOutput.BY_KEY if keyed else TableOutput.WHOLE

    def _next_term(self) -> int:
        self._term += 1
        return self._term


def _condition(edge: str) -> Callable[[Frame], Sequence[int]]:
    def holds(frame: Frame) -> Sequence[int]:
        return [place for place, name in enumerate(names_of(frame)) if takes(edge, name)]

    return holds
