"""Connector stages get hosts, and run on the services that those build."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest

from conveyor_raft.router import PipelinePhase, RouterCommand, RouterState, ServiceHealth
from conveyor_registry import Matcher, parsed_pipeline
from conveyor_registry.core.changed_ways import is_drained
from conveyor_registry.core.pipeline_change import PipelineChange
from conveyor_registry.core.stage_storage import storage_commands
from conveyor_registry.forecast import Forecast
from conveyor_registry.model import Pipeline

C = RouterCommand
P = "default/p"
RUNNING = (PipelinePhase.RUNNING, "")
TYPES = [
    {"name": "files", "kind": "Source"},
    {"name": "map", "kind": "Transform"},
    {"name": "sqlite", "kind": "Sink"},
    {"name": "kafka", "kind": "Sink", "problem": "the extra `kafka` is not installed"},
]


def spec(src: dict | None = None, out: dict | None = None, **more: Any) -> dict:
    stages = [
        {"id": "src", "source": "connector/files", "config": {"path": "a"}, **(src or {})},
        {"id": "out", "sink": "connector/sqlite", **(out or {})},
    ]
    return {"stages": stages, **more}


def document(**given: Any) -> Pipeline:
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}}
    return Pipeline.of({**head, "spec": spec(**given)})


@dataclass
class Hosts:
    """Registers connector hosts, with the services that their tables ask for."""

    world: Any
    labels: dict[str, dict[str, str]] = field(default_factory=dict)
    traits: dict[str, dict[str, Any]] = field(default_factory=dict)
    """What the service of each stage reports."""

    def start(self, name: str, **labels: str) -> None:
        self.labels[name] = labels
        self.register(name)
        self.world.settle()

    def stop(self, name: str) -> None:
        del self.labels[name]
        self.world.raft.apply(C.DeregisterSidecar(sidecar_id=name))
        self.world.settle()

    def register(self, name: str) -> None:
        services = [
            {
                "service_id": f"{name}/w/{one.service}",
                "service_name": one.service,
                "service_type": parsed_pipeline(entry.manifest).stage(one.stage).kind.value,
                "endpoint": "127.0.0.1:1",
                "config_digest": one.config_digest,
                **self.traits.get(one.stage, {}),
            }
            for entry in self.world.table(name).pipelines
            for one in entry.hosted
            if name in one.sidecar_ids
        ]
        host = {"connectors": TYPES, "labels": self.labels[name]}
        self.world.raft.apply(
            C.RegisterSidecar(sidecar_id=name, endpoint=f"{name}:1", services=services, host=host)
        )

    def build(self) -> None:
        self.world.settle()
        for name in self.labels:
            self.register(name)
        self.world.settle()

    def of(self, stage: str) -> tuple[str, ...]:
        return self.world.state.pipelines[P].hosts.get(stage, ())

    def runners(self, stage: str) -> list[str]:
        return sorted(sidecar for sidecar, _ in self.world.owners(stage).values())


@pytest.fixture
def hosts(world) -> Hosts:
    return Hosts(world)


@pytest.fixture
def running(world, hosts: Hosts) -> Hosts:
    """Return the hosts `a`, which runs the pipeline, and `b`, which came later."""
    world.pipeline(**spec())
    hosts.start("a", zone="1")
    hosts.build()
    hosts.start("b", zone="2")
    assert world.phase() == RUNNING
    assert hosts.of("src") == hosts.of("out") == ("a",)
    return hosts


def test_a_stage_runs_once_its_host_has_built_the_service(world, hosts: Hosts) -> None:
    world.pipeline(**spec())
    hosts.start("a")
    assert world.phase()[0] is PipelinePhase.PENDING
    assert world.phase()[1].startswith("stage 'src' is starting on connector host a")
    assert world.table("a").pipelines[0].instances == ()
    hosts.build()
    assert (world.phase(), world.readers()) == (RUNNING, {"0": "a"})
    restored = RouterState.from_bytes(world.state.to_bytes())
    assert (restored.pipelines, restored.sidecars) == (world.state.pipelines, world.state.sidecars)


@pytest.mark.parametrize(
    ("out", "said"),
    [
        ({"match": {"labels": {"zone": "9"}}}, "has the labels zone=9 (a has zone=1)"),
        ({"sink": "connector/sqlit"}, "the sink connector/sqlit (did you mean connector/sqlite?)"),
        ({"sink": "connector/files"}, "(there is a source with that name)"),
        ({"sink": "connector/kafka"}, "a cannot run the sink connector/kafka: the extra `kafka`"),
    ],
)
def test_the_reason_names_what_no_host_has(world, hosts: Hosts, out: dict, said: str) -> None:
    """A stage that is merely starting does not hide it."""
    world.pipeline(**spec(out=out))
    world.settle()
    assert "no connector host is registered in namespace 'default'" in world.phase()[1]
    hosts.start("a", zone="1")
    assert world.phase()[1].startswith("stage 'out' waits: ")
    assert said in world.phase()[1]
    assert not hosts.of("out")


def test_a_host_of_another_namespace_is_not_used(world, hosts: Hosts) -> None:
    host = {"connectors": TYPES}
    world.raft.apply(C.RegisterSidecar(sidecar_id="x", endpoint="x:1", namespace="shop", host=host))
    world.pipeline(**spec())
    world.settle()
    assert not world.state.pipelines[P].hosts


def test_pipelines_spread_over_the_hosts(world, hosts: Hosts) -> None:
    """The stages of one pipeline stay together."""
    hosts.start("a")
    hosts.start("b")
    for name in "pqrs":
        world.pipeline(name, **spec())
    hosts.build()
    chosen = sorted((*o.hosts["src"], *o.hosts["out"]) for o in world.state.pipelines.values())
    assert chosen == [("a", "a"), ("a", "a"), ("b", "b"), ("b", "b")]


def test_a_lost_host_is_replaced_and_not_returned_to(world, running: Hosts) -> None:
    running.stop("a")
    running.build()
    running.start("a", zone="1")
    running.build()
    assert (world.phase(), world.readers(), running.of("out")) == (RUNNING, {"0": "b"}, ("b",))


def test_a_silent_host_keeps_its_stages_if_there_is_no_other(world, running: Hosts) -> None:
    running.stop("b")
    world.raft.apply(C.UpdateSidecarHealth(sidecar_id="a", health=ServiceHealth.UNHEALTHY))
    world.settle()
    assert (running.of("src"), world.readers()) == (("a",), {"0": "a"})


def test_a_draining_host_keeps_its_services_until_they_have_drained(world, running: Hosts) -> None:
    world.busy = True
    world.raft.apply(C.DrainSidecar(sidecar_id="a"))
    world.settle()
    assert running.runners("out") == ["a"]
    running.build()
    assert (running.of("out"), running.runners("out")) == (("b", "a"), ["a", "b"])
    assert world.readers() == {"0": "a"}
    world.busy = False
    world.settle()
    assert (world.phase(), world.readers()) == (RUNNING, {"0": "b"})
    assert world.table("a").pipelines == ()


def test_parallelism_is_the_number_of_hosts(world, running: Hosts) -> None:
    world.pipeline(update=True, **spec(out={"parallelism": 3}))
    running.build()
    assert running.runners("out") == ["a", "b"]
    assert "runs 2 of 3 instances" in world.phase()[1]
    world.busy = True
    world.pipeline(update=True, **spec(out={"parallelism": 1}))
    running.build()
    assert running.runners("out") == ["a", "b"]
    world.busy = False
    world.settle()
    assert (running.of("out"), running.runners("out")) == (("a",), ["a"])


def test_only_the_current_config_is_called(world, running: Hosts) -> None:
    """The other stage is not restarted."""
    before = world.owners("src")
    world.pipeline(update=True, **spec(out={"config": {"key": ["id"]}}))
    world.settle()
    assert not world.owners("out")
    running.traits["out"] = {"problem": "key: no such column", "health": "Unhealthy"}
    running.build()
    assert not world.owners("out")
    assert world.phase()[1] == ("stage 'out' waits: connector host a reports: key: no such column")
    running.traits.clear()
    running.build()
    assert (world.phase(), world.owners("src")) == (RUNNING, before)


def test_a_service_document_gives_type_config_and_labels(world, running: Hosts) -> None:
    """Hosts follow the document even while the pipeline is paused."""
    world.pipeline(update=True, **spec(out={"sink": "store"}))
    world.drained.add((P, "a"))
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    assert not running.of("out")
    world.document("Sink", "store", connector="sqlite", match={"labels": {"zone": "2"}})
    running.build()
    world.raft.apply(C.EnablePipeline(pipeline_id=P))
    world.settle()
    assert running.runners("out") == ["b"]
    world.document("Sink", "store", connector="sqlite", config={"table": "t"})
    world.settle()
    assert (running.of("out"), running.runners("out")) == (("b",), [])


def test_local_paths_need_an_unambiguous_host(world, running: Hosts) -> None:
    running.traits["src"] = {"uses_local_paths": True}
    running.build()
    assert "2 connector hosts could run it (a, b)" in world.phase()[1]
    assert world.readers() == {"0": ""}
    world.pipeline(update=True, **spec(src={"match": {"labels": {"zone": "2"}}}))
    running.build()
    assert (world.phase(), world.readers()) == (RUNNING, {"0": "b"})


def test_the_guarantee_is_checked_once_the_services_exist(world, hosts: Hosts) -> None:
    world.pipeline(**spec(delivery="exactly-once"))
    hosts.start("a")
    assert "is starting" in world.phase()[1]
    hosts.traits["src"] = {"stable_offsets": True}
    hosts.build()
    assert world.phase()[0] is PipelinePhase.PENDING
    assert "requires stage 'out' to declare transactional" in world.phase()[1]
    hosts.traits["out"] = {"transactional": True, "database": "?", "database_problem": "no login"}
    hosts.build()
    assert "has not connected to its database yet (no login)" in world.phase()[1]
    hosts.traits["out"] = {"transactional": True, "database": "db"}
    hosts.build()
    assert world.phase() == RUNNING


def test_a_completed_pipeline_notices_a_new_input(world, running: Hosts) -> None:
    running.traits["src"] = {"bounded": True, "origin": "a"}
    running.build()
    world.finish("0")
    world.settle()
    assert (world.phase()[0], running.of("src")) == (PipelinePhase.COMPLETED, ("a",))
    world.pipeline(update=True, **spec(src={"config": {"path": "b"}}))
    world.settle()
    running.traits["src"] = {"bounded": True, "no_partitions": True}
    running.build()
    assert world.phase()[0] is not PipelinePhase.COMPLETED
    running.traits["src"] = {"bounded": True, "origin": "b"}
    running.build()
    assert "its positions belong to another input" in world.phase()[1]


def test_a_completed_source_resumes_when_it_starts_watching(world, running: Hosts) -> None:
    running.traits["src"] = {"bounded": True}
    running.build()
    world.finish("0")
    world.settle()
    world.pipeline(update=True, **spec(src={"config": {"path": "a", "watch": "true"}}))
    running.traits.clear()
    running.build()
    (partition,) = world.table("a").pipelines[0].partitions
    assert world.phase() == RUNNING
    assert (partition.finished, partition.resume_position, partition.next_ordinal) == (
        False,
        b"end",
        10,
    )


def test_a_recreated_pipeline_does_not_use_the_deleted_services(world, running: Hosts) -> None:
    world.drained.add((P, "a"))
    world.raft.apply(C.DeletePipeline(pipeline_id=P))
    world.settle()
    world.raft.now_ms += 1
    world.pipeline(**spec(src={"match": {"labels": {"zone": "1"}}}))
    world.settle()
    assert (running.of("src"), world.state.instances_of(P)) == (("a",), [])


def test_a_renamed_stage_keeps_its_host_origin_and_position(world, running: Hosts) -> None:
    running.traits = {stage: {"origin": "a", "partitions": ("0", "1")} for stage in ("src", "new")}
    running.build()
    world.finish("0")
    renamed = {"id": "new", "renamedFrom": "src"}
    state = world.state
    change = PipelineChange(state, Matcher(state), state.pipelines[P], document(src=renamed))
    world.raft.apply(C.Batch(commands=tuple(change.commands())))
    world.pipeline(update=True, **spec(src=renamed))
    running.build()
    record = world.state.pipelines[P]
    assert (record.origins, running.of("new"), world.phase()) == ({"new": "a"}, ("a",), RUNNING)
    assert world.state.positions[P, "new", "0"].ordinal == 10


def test_a_reset_transform_may_have_a_new_database(world, hosts: Hosts) -> None:
    given = spec(delivery="exactly-once")
    given["stages"].insert(1, {"id": "mid", "transform": "connector/map"})
    world.pipeline(**given)
    hosts.traits = {"src": {"stable_offsets": True}, "out": {"transactional": True}}
    hosts.traits["mid"] = {"transactional": True, "database": "one"}
    hosts.start("a")
    hosts.build()
    resets = storage_commands(world.state, world.state.pipelines[P], {}, ["mid"])
    world.raft.apply(C.Batch(commands=tuple(resets)))
    world.settle()
    assert not world.owners("mid")
    hosts.traits["mid"]["database"] = "two"
    hosts.build()
    assert (world.phase(), world.state.pipelines[P].databases) == (RUNNING, {"mid": "two"})


def test_a_deleted_push_source_drains_before_its_host_drops_it(world, hosts: Hosts) -> None:
    hosts.traits["src"] = {"push": True}
    world.pipeline(**spec())
    hosts.start("a")
    hosts.build()
    assert (world.phase(), world.readers()) == (RUNNING, {})
    world.raft.apply(C.DeletePipeline(pipeline_id=P))
    world.settle()
    assert (world.phase()[0], hosts.of("src")) == (PipelinePhase.DRAINING, ("a",))
    world.drained.add((P, "a"))
    world.settle()
    assert world.table("a").pipelines == ()


def test_a_sidecar_that_cannot_read_the_manifest_gets_no_stage(world, hosts: Hosts) -> None:
    sink = {"service_id": "o", "service_name": "o", "service_type": "Sink", "endpoint": "o:1"}
    old = C.RegisterSidecar(sidecar_id="old", endpoint="old:1", version="0.2.0", services=[sink])
    world.raft.apply(old)
    world.pipeline(**spec(out={"sink": "o"}))
    hosts.start("a")
    hosts.build()
    assert "sidecar old is too old for pipelines with connectors" in world.phase()[1]


def test_a_forecast_assumes_that_the_host_accepts_the_config(world, running: Hosts) -> None:
    def forecast(**given: Any) -> Any:
        new = document(**given)
        update = C.UpdatePipeline(pipeline_id=P, manifest=new.canonical(), digest=new.digest)
        copy = RouterState.of(world.state.records(), world.state.revision)
        return Forecast(copy, world.raft.now_ms).after([update])[0]

    found = forecast(out={"config": {"table": "t"}})
    assert (found.phase_after, found.stages[1].after) == (PipelinePhase.RUNNING, 1)
    assert found.reason == "provided that a connector host accepts the config of 'out'"
    assert "the extra `kafka`" in forecast(out={"sink": "connector/kafka"}).reason


@pytest.mark.parametrize("host_is_lost", [True, False])
def test_a_pause_without_the_host_of_the_source_is_not_a_drain(world, hosts, host_is_lost):
    hosts.traits = {"src": {"stable_offsets": True}, "out": {"transactional": True}}
    world.pipeline(**spec(delivery="exactly-once"))
    hosts.start("a")
    hosts.build()
    assert world.phase() == RUNNING
    if host_is_lost:
        hosts.stop("a")
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.drained |= {(P, "a")}
    world.settle()
    assert world.phase()[0] is PipelinePhase.STOPPED
    assert is_drained(world.state, world.state.pipelines[P], document()) is not host_is_lost


@pytest.mark.parametrize(
    ("needy", "before", "after", "edit", "is_rejected"),
    [
        ("src", "partition", "partition", {}, False),
        ("src", "partition", "key", {}, True),
        ("src", "partition", "none", {"id": "new", "renamedFrom": "src"}, True),
        ("src", "partition", "none", {"config": {"path": "b"}}, True),
        ("src", "partition", "key", {"config": {"path": "b"}}, False),
        ("src", "partition", "none", {"source": "other"}, False),
        ("src", "none", "none", {}, False),
        ("out", "partition", "none", {}, True),
        ("out", "partition", "none", {"config": {"mode": "append"}}, False),
    ],
)
def test_an_edit_must_keep_the_order_that_a_stage_needs(
    world, running: Hosts, needy: str, before: str, after: str, edit: dict, is_rejected: bool
) -> None:
    running.traits[needy] = {"needs_order": True, "needs_partition_order": True}
    world.pipeline(update=True, **spec(edges=[{"from": "src", "to": "out", "order": before}]))
    running.build()
    state, edges = world.state, [{"from": edit.get("id", "src"), "to": "out", "order": after}]
    edited = document(edges=edges, **{needy: edit})
    problems = PipelineChange(state, Matcher(state), state.pipelines[P], edited).lost_order({})
    assert [one.path for one in problems] == [("spec", "edges")] * is_rejected
