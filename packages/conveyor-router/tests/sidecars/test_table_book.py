"""Incrementally updated tables equal the tables computed from the state."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import pytest

from conveyor_grpc.clients.held_table import HeldTable
from conveyor_grpc.convert.table import (
    brief_instance_message,
    head_message,
    instance_message,
    partition_message,
)
from conveyor_grpc.errors import FellBehindError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    PartitionSeek,
    PipelineRecord,
    RouterState,
    ServiceOffer,
    ServiceType,
)
from conveyor_raft.router import RouterCommand as C
from conveyor_registry import Observations, TableInstance, model, plan, seeks_of, table_for
from conveyor_registry.testing import InProcessRaft
from conveyor_router.sidecars.table_book import TableBook
from conveyor_router.sidecars.table_watch import Differences, WholeTables

SIDECARS = tuple("abcdefgh")
PIPELINES = ("one", "two", "three")
KINDS = {"src": ServiceType.SOURCE, "mid": ServiceType.TRANSFORM, "out": ServiceType.SINK}


class World:
    """A replicated state with random changes."""

    def __init__(self) -> None:
        self.raft = InProcessRaft()

    @property
    def state(self) -> RouterState:
        return self.raft.machine.state

    def sidecar(self, name: str, *services: str, boot: str = "b1") -> None:
        offers = [
            ServiceOffer(
                service_id=f"{name}-{one}",
                service_name=one,
                service_type=KINDS[one],
                endpoint="127.0.0.1:50051",
                partitions=tuple("12345") if one == "src" else (),
            )
            for one in services
        ]
        self.raft.apply(
            C.RegisterSidecar(
                sidecar_id=name, boot_id=boot, endpoint=f"{name}:9091", services=tuple(offers)
            )
        )

    def pipeline(self, name: str, version: int = 0) -> None:
        mid: dict[str, Any] = {"id": "mid", "transform": "mid"}
        if name == "three":  # Whether an instance is leaving depends on the others.
            mid["parallelism"] = 1 + version % 3
        spec = {
            "stages": [{"id": "src", "source": "src"}, mid, {"id": "out", "sink": "out"}],
            "deadLetters": {"keep": f"{version + 1}h"},
        }
        head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": name}}
        document = model.Pipeline.of({**head, "spec": spec})
        fields = {"manifest": document.canonical(), "digest": document.digest}
        known = document.id in self.state.pipelines
        self.raft.apply(
            (C.UpdatePipeline if known else C.CreatePipeline)(pipeline_id=document.id, **fields)
        )

    def document(self, version: int) -> None:
        head = {"apiVersion": "conveyor/v1", "kind": "Transform", "metadata": {"name": "mid"}}
        document = model.ServiceDocument.of({**head, "spec": {"config": {"v": str(version)}}})
        self.raft.apply(
            C.PutManifest(
                document_kind="Transform",
                name="mid",
                document=document.canonical(),
                digest=document.digest,
            )
        )

    def plan(self) -> None:
        state = self.state
        revoked = {key for key, row in state.partitions.items() if row.revoked_ms is not None}
        ended = {(row.pipeline_id, row.stage, row.index) for row in state.instances.values()}
        seen = Observations(
            drained=frozenset((one, sidecar) for one in state.pipelines for sidecar in SIDECARS),
            released=frozenset(revoked),
            worked_off=frozenset(ended),
        )
        for command in plan(state, seen, self.raft.now_ms):
            self.raft.apply(command)

    def act(self, chance: random.Random) -> None:
        """Apply a random change."""
        sidecar, pipeline = chance.choice(SIDECARS), chance.choice(PIPELINES)
        known = sidecar in self.state.sidecars
        match chance.randrange(12):
            case 0 | 1:
                services = [one for one in KINDS if chance.random() < 0.7]
                self.sidecar(sidecar, *services, boot=f"b{chance.randrange(3)}")
            case 2:
                self.raft.apply(C.DeregisterSidecar(sidecar_id=sidecar))
            case 3 if known:
                self.raft.apply(C.DrainSidecar(sidecar_id=sidecar, draining=chance.random() < 0.5))
            case 4 if known:
                health = chance.choice(["Healthy", "Unhealthy"])
                self.raft.apply(
                    C.UpdateSidecarHealth(sidecar_id=sidecar, health=health, reason="so")
                )
            case 5:
                self.pipeline(pipeline, chance.randrange(9))
            case 6:
                self.document(chance.randrange(9))
            case 7:
                known_service = f"{sidecar}-mid" in self.state.services
                if known_service:
                    self.raft.apply(
                        C.UpdateServiceHealth(
                            service_id=f"{sidecar}-mid", health="Degraded", reason="so"
                        )
                    )
            case 9 if known:
                record = {"stage": "mid", "fingerprint": f"{chance.randrange(9):032}", "size": 9}
                self.raft.apply(
                    C.QuarantineRecords(pipeline_id=f"default/{pipeline}", records=(record,))
                )
            case 10 if known:
                self.raft.apply(
                    C.ReleaseRecords(
                        pipeline_id=f"default/{pipeline}",
                        fingerprints=(f"{chance.randrange(9):032}",),
                        reason="fixed",
                    )
                )
            case 11:
                for row in self.state.partitions_of(f"default/{pipeline}")[:1]:
                    again = (PartitionSeek(partition=row.partition),)
                    self.raft.apply(
                        C.SeekPartitions(
                            pipeline_id=row.pipeline_id, stage=row.stage, partitions=again
                        )
                    )
            case 8 if f"default/{pipeline}" in self.state.pipelines:
                self.raft.apply(C.DeletePipeline(pipeline_id=f"default/{pipeline}"))
        if chance.random() < 0.7:
            self.plan()


NEAR = {"src": {"mid"}, "mid": {"src", "out"}, "out": {"mid"}}


def expected(state: RouterState, sidecar_id: str, *, brief: bool) -> table_pb2.SidecarTable:
    """Return the table computed directly from the state."""
    table = table_for(state, sidecar_id)
    message = table_pb2.SidecarTable(
        revision=table.revision, sidecar_id=sidecar_id, boot_id=table.boot_id
    )
    for one in table.pipelines if table.boot_id else ():
        entry = message.pipelines.add()
        record, seeks = state.pipelines[one.pipeline_id], seeks_of(state, one.pipeline_id)
        entry.CopyFrom(head_message(record, one.documents, one.quarantine, seeks))
        own = [instance for instance in one.instances if instance.sidecar_id == sidecar_id]
        near = {stage for instance in own for stage in NEAR[instance.stage]}
        for instance in one.instances:
            if not brief or instance in own:
                entry.instances.append(instance_message(instance))
            elif instance.stage in near or instance in witnesses(one.instances, instance.stage):
                entry.instances.append(brief_instance_message(instance))
        for stage in {instance.stage for instance in own} - near if brief else ():
            count = sum(instance.stage == stage for instance in one.instances)
            if count > len(witnesses(one.instances, stage)):
                entry.stage_sizes[stage] = next(2**n for n in range(count) if 2**n >= count)
        entry.partitions.extend(map(partition_message, one.partitions))
    return message


def witnesses(instances: Sequence[TableInstance], stage: str) -> list[TableInstance]:
    """Return the two instances that show distant stages that a stage is running."""
    there = [one for one in instances if one.stage == stage]
    return [one for one in there if not (one.leaving or one.deserted)][:2] or there[:2]


def finish(steps: Iterator[None]) -> int:
    return sum(1 for _ in steps)


def request(sidecar_id: str, boot_id: str = "b1", **fields: object) -> wire.WatchTableRequest:
    return wire.WatchTableRequest(sidecar_id=sidecar_id, boot_id=boot_id, **fields)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_tables_that_follow_step_by_step_are_those_of_the_state(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Checks deltas and whole tables for every sidecar, including after reconnects.

    Half of the worlds keep only a short change history, as after a burst, and half of the sidecars
    set `keeps_own`.
    """
    if seed % 2:
        monkeypatch.setattr("conveyor_raft.router.history.HISTORY_MAX", 3)
    world, book, chance = World(), TableBook(), random.Random(seed)
    keeps = dict.fromkeys(SIDECARS[::2], True)
    differences = {
        one: Differences(request(one, keeps_own=keeps.get(one, False))) for one in SIDECARS
    }
    wholes = {one: WholeTables(request(one)) for one in SIDECARS}
    held = {one: HeldTable() for one in SIDECARS}
    has: dict[str, table_pb2.SidecarTable] = {}
    had: dict[str, table_pb2.SidecarTable] = {}
    for name in PIPELINES[:2]:
        world.pipeline(name)
    for _ in range(60):
        with suppress(CommandRejected):
            world.act(chance)
        concerned: set[str] = set()
        finish(book.catch_up(world.state, concerned))
        assert book.revision == world.state.table_revision
        for one in SIDECARS:
            if chance.random() < 0.1:  # It reconnects, possibly to another router.
                again = request(one, known=held[one].known, keeps_own=keeps.get(one, False))
                differences[one] = Differences(again)
            update = differences[one].update(book, world.state)
            assert update is not None
            if update.HasField("difference"):
                held[one].take(update, one)
                has[one] = update.table
            elif one in has:
                has[one].revision = update.revision
            whole = wholes[one].update(book, world.state)
            assert whole is not None
            if whole.HasField("table"):
                had[one] = whole.table
            had[one].revision = whole.revision
            for found, brief in ((has[one], True), (had[one], False)):
                want = expected(world.state, one, brief=brief)
                assert found == want, f"{one}, brief: {brief}"


def test_only_what_a_change_concerns_is_looked_at() -> None:
    """Restarting one sidecar among a hundred pipelines affects only its own pipeline."""
    world, book = World(), TableBook()
    for number in range(100):
        world.pipeline(f"p{number}")
    world.sidecar("a", "src", "mid", "out")
    world.plan()
    finish(book.catch_up(world.state, set()))
    assert book.looked_at == 100
    concerned: set[str] = set()
    world.sidecar("z")
    finish(book.catch_up(world.state, concerned))
    assert (book.looked_at, concerned) == (100, {"z"})
    world.pipeline("p7", 1)
    finish(book.catch_up(world.state, concerned))
    assert (book.looked_at, concerned) == (101, {"a", "z"})


def test_a_restart_is_told_to_those_who_speak_to_the_sidecar() -> None:
    """One of a hundred replicas restarts. Only it, the source and the sink get a small delta."""
    world, book = World(), TableBook()
    world.pipeline("one")
    world.sidecar("source", "src")
    world.sidecar("sink", "out")
    for number in range(100):
        world.sidecar(f"replica-{number:03}", "mid")
    world.plan()
    finish(book.catch_up(world.state, set()))
    tellers = {one: Differences(request(one, keeps_own=True)) for one in world.state.sidecars}
    first = {one: teller.update(book, world.state) for one, teller in tellers.items()}
    world.sidecar("replica-050", "mid", boot="b2")
    concerned: set[str] = set()
    finish(book.catch_up(world.state, concerned))
    assert concerned == {"replica-050", "source", "sink"}
    for one, teller in tellers.items():
        update = teller.update(book, world.state)
        assert update is not None
        assert update.HasField("difference") == (one in concerned)
        if one in concerned:
            (difference,) = update.difference.pipelines
            assert difference.own_kept == (one != "replica-050") == (not difference.own)
        assert update.ByteSize() < 250
    known = {}
    for one in ("replica-001", "source", "sink"):
        whole = first[one]
        assert whole is not None
        HeldTable().take(whole, one)
        known[one] = len(whole.table.pipelines[0].instances)
        assert whole.table.pipelines[0].stage_sizes == ({"mid": 128} if "replica" in one else {})
    assert known == {"replica-001": 4, "source": 102, "sink": 102}


def test_a_pipeline_that_fails_takes_no_other_one_with_it(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Its sidecars keep their current tables."""
    world, book = World(), TableBook()
    world.pipeline("one")
    world.pipeline("two")
    world.sidecar("a", "src", "mid", "out")
    world.plan()
    finish(book.catch_up(world.state, set()))
    before = dict(book.parts)
    made = head_message

    def fails(record: PipelineRecord, *rest: Any, **more: Any) -> table_pb2.TablePipeline:
        if record.pipeline_id == "default/one":
            raise ValueError("a mistake")
        return made(record, *rest, **more)

    monkeypatch.setattr("conveyor_router.sidecars.table_parts.head_message", fails)
    world.pipeline("one", 1)
    world.pipeline("two", 1)
    finish(book.catch_up(world.state, set()))
    assert book.parts["default/one"] is before["default/one"]
    assert book.parts["default/two"].head != before["default/two"].head
    assert "default/one; its sidecars keep" in caplog.text
    monkeypatch.setattr("conveyor_router.sidecars.table_parts.head_message", made)
    world.sidecar("b")
    finish(book.catch_up(world.state, set()))
    assert book.parts["default/one"].head != before["default/one"].head


def test_a_difference_upon_something_else_is_refused_and_all_is_asked_for_again() -> None:
    """A table is never assembled from two different histories."""
    world, book, held = World(), TableBook(), HeldTable()
    world.pipeline("one")
    world.sidecar("a", "src", "mid", "out")
    world.plan()
    finish(book.catch_up(world.state, set()))
    teller = Differences(request("a"))
    assert teller.update(book, world.state) is not None  # This update is lost.
    world.sidecar("b", "mid")
    world.plan()
    finish(book.catch_up(world.state, set()))
    update = teller.update(book, world.state)
    assert update is not None
    with pytest.raises(FellBehindError, match="restart the watch"):
        held.take(update, "a")
    assert held.known == []
    update = Differences(request("a", known=held.known)).update(book, world.state)
    assert update is not None
    held.take(update, "a")
    assert update.table == expected(world.state, "a", brief=True)
