"""Derives a pipeline, its placement, its sizes and its faults from a seed."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from conveyor_registry.model.load_balancing import LoadBalancing, Strategy
from conveyor_sidecar.core.options import EngineOptions
from conveyor_sidecar.core.table import Order, Slow
from sidecar_harness.records import LARGE_BYTES, SimStage

FRAME_BYTES = 500
"""Bytes of a frame in the simulated worlds."""
STAGES = ("reader", "parse", "enrich", "audit", "store", "archive")


@dataclass(frozen=True, slots=True)
class Scenario:
    """The parameters of one world.

    Attributes:
        seed: Reproduces the world.
        stages: The pipeline.
        parallelism: Instances by stage.
        sidecars: The number of sidecars. Each can run every stage.
        partitions: The number of source partitions.
        records: The number of records per partition.
        stable_offsets: Whether the source declares stable offsets.
        orders: The ordering of each edge. Other edges are unordered.
        slow: The slow-consumer policy of the edges that do not block.
        stuck: A stage whose service is busy throughout the fault phase, or empty.
        faults: The enabled faults: names in `FAULTS`, and `LOSSY`, `CALM` and `SEEK`.
        storm_ms: The end of the fault phase.
        latency_ms: The maximum latency of the network and the services.
        pace_ms: The maximum interval between source batches.
        service_ms: The maximum response time of a service.
        fixed_addresses: Whether a restarted sidecar keeps its address.
        concurrency: The number of concurrent calls that a service accepts.
        frame_records: See `EngineOptions`.
        stage_records: See `EngineOptions.stage_records_max`.
        retained_bytes: See `EngineOptions.retained_bytes_max`.
        pushed: Whether applications push the records instead of a source being read.
        idle_ms: The time without records after which a partition is idle.
        frame_bytes: See `EngineOptions`.
        record_ms: The service time per record, in addition to `service_ms`.
        batch_records: The maximum number of records in a source batch.
        broken: With `BROKEN`, the stage whose first instance fails for every record.
        flapping_ms: How long that instance alternately fails and works. 0 disables flapping.
        tables: Whether the source sends tables; see `table_sources`.
    """

    seed: int
    stages: dict[str, SimStage]
    parallelism: dict[str, int]
    sidecars: int
    partitions: int
    records: int
    stable_offsets: bool
    orders: dict[str, Order]
    slow: dict[str, Slow]
    stuck: str
    faults: frozenset[str]
    storm_ms: int
    latency_ms: int
    pace_ms: int
    service_ms: int
    fixed_addresses: bool
    concurrency: int
    frame_records: int
    stage_records: int
    retained_bytes: int
    pushed: bool
    idle_ms: int
    frame_bytes: int = FRAME_BYTES
    batch_records: int = 5
    record_ms: int = 0
    broken: str = ""
    flapping_ms: int = 0
    tables: bool = False

    @property
    def calm(self) -> bool:
        """Whether the world has planned changes but no faults."""
        return bool(self.faults) and self.faults <= CALM

    @property
    def commit_marks(self) -> bool:
        """Whether transactional services read commit marks; one world in four has older ones."""
        return self.stable_offsets and self.seed % 4 != 3

    @property
    def advances(self) -> bool:
        """Whether the source also moves its positions without records, as in one world in five."""
        return not self.pushed and self.seed % 5 == 1

    @property
    def hears_early(self) -> bool:
        """Whether the source is a queue that is told of acknowledgements before their commit."""
        return not (self.pushed or self.stable_offsets) and self.seed % 3 == 1

    @property
    def has_zones(self) -> bool:
        """Whether instances have zones and weights, as in two worlds in seven."""
        return self.seed % 7 in (2, 5)

    def zone_and_weight(self, sidecar: str, stage: str, instance: int) -> tuple[str, int]:
        """Return an instance's zone and weight, which change when it moves."""
        if not self.has_zones:
            return "", 1
        weight = Random(f"{self.seed}/{sidecar}/{stage}/{instance}").choice((0, 1, 1, 2, 5))
        return Random(f"{self.seed}/{sidecar}").choice("ab"), weight

    def load_balancing(self, stage: str, version: int) -> LoadBalancing | None:
        """Return a stage's policy, which changes with each version of the pipeline."""
        if not self.has_zones:
            return None
        chance = Random(f"{self.seed}/{stage}/{version}")
        strategies = [Strategy.CONSISTENT_HASH] * 3 if self.is_ordered(stage) else [*Strategy]
        zones = chance.choice((None, None, ("a",), ("unknown",)))
        return LoadBalancing(strategy=chance.choice([None, *strategies]), zones=zones)

    @property
    def has_outage(self) -> bool:
        """Whether all instances of the `broken` stage fail for a while, and not only the first."""
        return bool(self.broken) and self.seed % 3 == 0

    def is_broken(self, stage: str, instance: int, now_ms: int) -> bool:
        """Whether an instance fails for every record at this time."""
        if self.has_outage and stage == self.broken and now_ms < self.storm_ms // 2:
            return True
        works = self.flapping_ms and now_ms // self.flapping_ms % 2
        return (stage, instance) == (self.broken, 0) and now_ms < self.storm_ms and not works

    def is_ordered(self, stage: str) -> bool:
        """Whether all edges into a stage keep an order."""
        edges = [f"{one.name}>{stage}" for one in self.stages.values() if stage in one.targets]
        return all(edge in self.orders for edge in edges)

    def address(self, sidecar: str, boot: int) -> str:
        """Return a sidecar's address for one of its boots."""
        return sidecar if self.fixed_addresses else f"{sidecar}:{boot}"

    def options(self, sidecar: str, boot: int) -> EngineOptions:
        """Return the engine's options for one boot of a sidecar."""
        return EngineOptions(
            sidecar,
            f"{sidecar}-{boot}",
            records_max=4 * self.stage_records,
            stage_records_max=self.stage_records,
            retained_bytes_max=self.retained_bytes,
            record_bytes_max=LARGE_BYTES - 1,
            frame_records=self.frame_records,
            frame_bytes=self.frame_bytes,
            lane_window_bytes_max=4 * self.frame_bytes,
            linger_ms=2,
            busy_records=5,
            silence_ms=600,
            resume_ms=600,
            reconnect_min_ms=10,
            reconnect_max_ms=200,
            commit_interval_ms=40,
            commit_retry_ms=40,
            dead_letter_retry_ms=50,
            watermark_interval_ms=50,
            watermark_handover_ms=3_000,
            given_up_ms=60,
            call_grace_ms=20,
        )


_COMMON = (
    "crash",  # Sidecars die at any step and restart empty.
    "cut",  # Links break, and messages in flight are late or lost.
    "repeat",  # Messages are duplicated.
    "service-crash",  # Services die before or after doing their work.
    "flaky",  # Services reject, fail, hang or respond with garbage.
    "reassign",  # Instances and partitions move from live owners.
    "zombie",  # A sidecar is partitioned from the routers and its work is reassigned.
    "router-outage",  # Commits fail or lose their response.
    "letter-failure",  # dead letters cannot be stored for a while
    "source-failure",  # source streams break, partitions fail for a while
    "new-version",  # the pipeline is changed while records flow
    "drain",  # a sidecar drains, then leaves and comes back
)
FAULTS = (
    *_COMMON,
    "scale",  # a stage gets more instances, or fewer
)
HAND_OVER = "hand-over"
"""Not a fault: partitions move between live readers. Combines with any fault."""
SERVICE_STOP = "service-stop"
"""Not a fault: services drain, stop and return."""
RESTART = "restart"
"""Not a fault: a sidecar drains, stops and returns."""
RESIZE = "resize"
"""Not a fault: a stage gains an instance or loses a drained one."""
NEW_VERSION = "new-version"
"""Not a fault: a manifest is applied that does not change the routing."""
CALM = frozenset({HAND_OVER, SERVICE_STOP, RESTART, RESIZE, NEW_VERSION})
"""If only these occur, each record is written once."""
SEEK = "seek"
"""An operator rewinds a partition. Combines with any fault."""
LOSSY = "lossy"
"""Links lose records silently. Combines with any fault."""
BROKEN = "broken-instance"
"""One instance downstream of ordered edges fails for every record. Combines with any fault."""


def _faults(chance: Random) -> frozenset[str]:
    """Choose no faults, all common faults or a few of them."""
    if chance.random() < 0.12:
        return frozenset()
    if chance.random() < 0.15:
        return frozenset(_COMMON)
    return frozenset(chance.sample(_COMMON, chance.randint(1, 4)))


def scenario(seed: int) -> Scenario:
    """The world of a seed."""
    chance = Random(seed)
    stages = _pipeline(chance)
    parallelism = {name: chance.choice((1, 1, 2, 3)) for name in stages}
    partitions = chance.randint(1, 3)
    parallelism["reader"] += chance.randint(0, 1)
    parallelism["reader"] = min(parallelism["reader"], partitions)
    edges = [f"{stage.name}>{target}" for stage in stages.values() for target in stage.targets]
    orders = {edge: Order.KEY for edge in edges if chance.random() < 0.15}
    faults = _faults(chance)
    sidecars = chance.randint(1, 4)
    if "zombie" in faults:  # A replacement needs a second sidecar.
        sidecars = max(2, sidecars)
        partitions = max(2, partitions)
        parallelism["reader"] = 2
    records = chance.randint(5, 30)
    storm_ms = chance.choice((500, 2_000, 5_000))
    latency_ms = chance.choice((1, 10, 50))
    if chance.random() < 0.4:
        orders = _orders(chance, edges)
    if chance.random() < 0.2:
        faults |= {"scale"}
    slow: dict[str, Slow] = {}
    stuck = chance.choice(["", "", "", *[name for name in stages if name != "reader"]])
    if chance.random() < 0.3:
        edge = chance.choice(edges)
        slow[edge] = chance.choice((Slow.DEAD_LETTER, Slow.DROP, Slow.SPILL, Slow.SPILL))
        stuck = edge.partition(">")[2]
    lasting = 6 * storm_ms // (records * partitions)  # Lasts about as long as the records.
    faults = _beside(seed, faults)
    calm = bool(faults) and faults <= CALM
    if calm:  # Services are slow but never fail a record.
        stages = {name: replace(stage, poison=0) for name, stage in stages.items()}
    stable_offsets = chance.random() < 0.4
    pace_ms = chance.choice((latency_ms, lasting, lasting))
    plan = Scenario(
        seed=seed,
        stages=stages,
        parallelism=parallelism,
        sidecars=sidecars,
        partitions=partitions,
        records=records,
        stable_offsets=stable_offsets,
        orders=orders,
        slow=slow,
        stuck=stuck,
        faults=faults,
        storm_ms=storm_ms,
        latency_ms=latency_ms,
        pace_ms=1 if calm else pace_ms,
        service_ms=max(2 * latency_ms, min(250, lasting)) if calm else 2 * latency_ms,
        fixed_addresses=chance.random() < 0.5,
        concurrency=chance.choice((1, 1, 2, 4)),
        frame_records=chance.choice((2, 4, 8)),
        stage_records=chance.choice((6, 16, 60)),
        retained_bytes=chance.choice((600, 2_000, 8_000)),
        pushed=not stable_offsets and chance.random() < 0.3,
        idle_ms=Random(-3_000_000 - seed).choice((100, 600_000, 600_000)),
    )
    return _tables(_broken_instance(_one_by_one(_backlog(plan)), edges))


def _tables(plan: Scenario) -> Scenario:
    """In one world in six, let the source send tables, of which no edge drops or filters any."""
    chance = Random(-9_000_000 - plan.seed)
    if chance.random() >= 1 / 6:
        return plan
    faults = plan.faults
    if not plan.faults <= CALM | {BROKEN}:  # Replays are what tests the cut plan.
        faults |= {chance.choice(("crash", "reassign", "router-outage"))}
    return replace(
        plan,
        tables=True,
        stable_offsets=True,
        pushed=False,
        faults=faults,
        batch_records=chance.choice((2, 3, 6)),
        stages={**plan.stages, "reader": replace(plan.stages["reader"], picky=frozenset())},
        slow={edge: slow for edge, slow in plan.slow.items() if slow is not Slow.DROP},
    )


def _broken_instance(plan: Scenario, edges: list[str]) -> Scenario:
    """In one world in eight, break an instance for the whole fault phase."""
    chance = Random(-8_000_000 - plan.seed)
    if chance.random() >= 1 / 8 or plan.calm:
        return plan
    stage = chance.choice([name for name in plan.stages if name != "reader"])
    records = chance.randint(30, 80)
    plan = replace(
        plan,
        broken=stage,
        faults=plan.faults | {BROKEN},
        parallelism={**plan.parallelism, stage: chance.choice((2, 2, 3))},
        orders=_orders(chance, edges),
        records=records,
        storm_ms=3_000,
        pace_ms=chance.choice((1, 8_000 * plan.batch_records // (records * plan.partitions))),
        service_ms=chance.choice((plan.service_ms, 30, 100)),
        flapping_ms=chance.choice((0, 0, 60, 150, 400)),
    )
    if chance.random() < 0.5:
        return plan
    # Nothing else goes wrong, so that every dead letter and duplicate is the engine's fault.
    stages = {name: replace(one, kills=False) for name, one in plan.stages.items()}
    return replace(plan, faults=frozenset({BROKEN}), slow={}, stuck="", stages=stages)


def _one_by_one(plan: Scenario) -> Scenario:
    """In one world in four, let most records arrive alone at an idle pipeline."""
    if Random(-7_000_000 - plan.seed).random() >= 1 / 4 or plan.calm:
        return plan
    return replace(plan, batch_records=1, pace_ms=max(plan.pace_ms, 10 * plan.latency_ms))


def _backlog(plan: Scenario) -> Scenario:
    """In one world in six, overload the services so that frames and calls merge."""
    chance = Random(-6_000_000 - plan.seed)
    if chance.random() >= 1 / 6:
        return plan
    return replace(
        plan,
        records=chance.randint(40, 120),
        pace_ms=1,
        concurrency=4,
        frame_records=32,
        frame_bytes=8 * FRAME_BYTES,
        stage_records=200,
        retained_bytes=40 * FRAME_BYTES,
        record_ms=0 if plan.calm else chance.choice((0, 2, 10)),
    )


def _beside(seed: int, faults: frozenset[str]) -> frozenset[str]:
    """Add the combinable faults without changing the rest of the world.

    One world in five gets planned changes and no faults instead.
    """
    if (calm := Random(-5_000_000 - seed)).random() < 0.2:
        return frozenset(calm.sample(sorted(CALM), calm.randint(1, len(CALM))))
    if Random(-1 - seed).random() < 0.15:
        faults |= {LOSSY}
    if Random(-1_000_000 - seed).random() < (0.15 if faults else 0.7):
        faults |= {HAND_OVER}
    if Random(-4_000_000 - seed).random() < 0.1:
        faults |= {SEEK}
    return faults


def _orders(chance: Random, edges: list[str]) -> dict[str, Order]:
    """An order that is kept from the source to the sinks."""
    kinds = chance.choice(((Order.KEY,), (Order.PARTITION,), (Order.KEY, Order.PARTITION)))
    return {edge: chance.choice(kinds) for edge in edges}


def _pipeline(chance: Random) -> dict[str, SimStage]:
    """A straight line, a fan-out, a fan-in or a diamond."""
    shape = chance.choice(("direct", "line", "line", "long", "fan-out", "fan-in", "diamond"))
    shapes: dict[str, dict[str, tuple[str, ...]]] = {
        "direct": {"reader": ("store",)},
        "line": {"reader": ("parse",), "parse": ("store",)},
        "long": {"reader": ("parse",), "parse": ("enrich",), "enrich": ("store",)},
        "fan-out": {"reader": ("parse", "archive"), "parse": ("store",)},
        "fan-in": {"reader": ("parse", "enrich"), "parse": ("store",), "enrich": ("store",)},
        "diamond": {
            "reader": ("parse",),
            "parse": ("enrich", "audit"),
            "enrich": ("store",),
            "audit": ("store", "archive"),
        },
    }
    arrows = shapes[shape]
    names = [name for name in STAGES if name in arrows or name in sum(arrows.values(), ())]
    stages: dict[str, SimStage] = {}
    for name in names:
        targets = arrows.get(name, ())
        kind = "source" if name == "reader" else "transform" if targets else "sink"
        stages[name] = SimStage(
            name=name,
            kind=kind,
            targets=targets,
            picky=frozenset(t for t in targets if chance.random() < 0.2),
            routes=kind == "transform" and len(targets) > 1 and chance.random() < 0.5,
            poison=chance.choice((0, 0, 9, 23)) if kind != "source" else 0,
        )
    return stages
