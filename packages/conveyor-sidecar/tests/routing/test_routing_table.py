"""Translating the routers' table into immutable routes with compiled conditions."""

from __future__ import annotations

from typing import Any

from conveyor_grpc.wire import table_pb2
from conveyor_registry.core.changed_ways import keeps_ways
from conveyor_registry.model import Miss, Pipeline, ServiceDocument
from conveyor_sdk.carrier import Origin, from_records, key_hash, record_field
from conveyor_sdk.carrier.frame import read_u64, write_u32
from conveyor_sdk.wire import info_pb2, record_pb2
from conveyor_sidecar.core.table import PartitionKey, StageKind, WatermarkPolicy
from conveyor_sidecar.routing import RoutingTable, translate


def pipeline(**spec: object) -> Pipeline:
    return Pipeline.of(
        {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": "p"},
            "spec": spec,
        }
    )


def entry(document: Pipeline, **more: object) -> table_pb2.TablePipeline:
    return table_pb2.TablePipeline(
        version=3,
        manifest=document.canonical(),
        **{"pipeline": document.id, "phase": "Running", **more},
    )


DOCUMENT = pipeline(
    stages=[
        {"id": "in", "source": "numbers", "watermark": {"idleTimeout": "9s"}},
        {"id": "find", "lookup": "users", "cache": "60s", "miss": "dead-letter"},
        {"id": "work", "transform": "work", "timeout": "2s", "config": {"a": "stage"}},
        {"id": "out", "sink": "store", "retry": {"attempts": 7}},
    ],
    edges=[
        {"from": "in", "to": "find"},
        {"from": "find", "to": "work", "when": 'headers["kind"] == "x"'},
        {"from": "work", "to": "out", "order": "key"},
    ],
    deadLetters={"keep": "1h", "bytes": "1MiB"},
)


def table() -> table_pb2.SidecarTable:
    found = entry(DOCUMENT)
    work = ServiceDocument.of(
        {
            "apiVersion": "conveyor/v1",
            "kind": "Transform",
            "metadata": {"name": "work"},
            "spec": {"config": {"a": "document", "b": "document"}, "timeout": "9s"},
        }
    )
    found.documents.add(kind="Transform", name="work", document=work.canonical())
    said = info_pb2.ServiceDescription(name="work", concurrency_max=4, batch_records_max=50)
    found.instances.add(
        stage="work",
        index=1,
        term=5,
        sidecar_id="me",
        sidecar_endpoint="127.0.0.1:1",
        service_id="me/2/work",
        service_endpoint="127.0.0.1:2",
        capabilities=said,
    )
    stable = info_pb2.ServiceDescription(name="numbers", stable_offsets=True)
    stable.call_timeout.FromSeconds(4)
    found.instances.add(
        stage="in",
        index=0,
        term=2,
        sidecar_id="other",
        sidecar_endpoint="127.0.0.1:3",
        service_id="other/4/numbers",
        service_endpoint="127.0.0.1:4",
        capabilities=stable,
    )
    found.partitions.add(stage="in", partition="a", term=9, replay_term=7, next_ordinal=4)
    found.partitions.add(stage="in", partition="b", term=9, resume_position=b"", draining=True)
    return table_pb2.SidecarTable(revision=12, sidecar_id="me", pipelines=[found])


def test_a_pipeline_is_translated_whole() -> None:
    """Stages, policies, instances, partitions, local services and limits are all translated."""
    routes = translate(table())
    found = routes.table.pipelines["default/p"]
    assert (routes.table.revision, found.version) == (12, 3)
    work = found.stages["work"]
    assert (work.kind, work.timeout_ms) == (StageKind.TRANSFORM, 2_000)
    assert work.config == {"a": "stage", "b": "document"}
    assert found.stages["out"].retry.attempts == 7
    assert found.stages["in"].stable_offsets
    assert found.stages["in"].timeout_ms == 4_000
    assert found.stages["in"].watermark == WatermarkPolicy(disorder_ms=5_000, idle_ms=9_000)
    assert found.stages["find"].kind is StageKind.TRANSFORM
    (service,) = routes.services.values()
    assert (service.endpoint, service.concurrency_max) == ("127.0.0.1:2", 4)
    assert routes.dead_letters["default/p"].bytes_max == 1024 * 1024
    first, second = found.partitions
    assert (first.from_start, first.next_ordinal, first.replay_term) == (True, 4, 7)
    assert (second.from_start, second.draining) == (False, True)
    assert routes.stages["default/p", "find"].miss is Miss.DEAD_LETTER
    assert routes.stages["default/p", "work"].keyed
    assert routes.peer_endpoints == {"127.0.0.1:1", "127.0.0.1:3"}
    assert routes.service_endpoints == {"127.0.0.1:2"}


def test_conditions_and_key_hashes_open_records() -> None:
    """A condition returns the indexes of matching records, and keys hash as in the SDK."""
    routes = translate(table())
    (edge,) = [e for e in routes.table.pipelines["default/p"].edges if e.consumer == "work"]
    fields = [
        record_field(
            record_pb2.Record(key=key.encode(), headers={"kind": kind}).SerializeToString()
        )
        for key, kind in (("1", "x"), ("2", "y"), ("1", "x"))
    ]
    frame = from_records(
        b"".join(fields), write_u32(map(len, fields)), Origin("p", "s", "0"), range(3)
    )
    assert edge.condition is not None
    assert list(edge.condition(frame)) == [0, 2]
    assert list(read_u64(routes.records.key_hashes(frame.body))) == [
        key_hash(b"1"),
        key_hash(b"2"),
        key_hash(b"1"),
    ]


def test_a_pipeline_that_cannot_be_read_is_left_out_and_the_others_run(caplog) -> None:
    """An unreadable manifest affects only its own pipeline, and a pending one has no routes."""
    good = entry(DOCUMENT)
    bad = table_pb2.TablePipeline(pipeline="default/new", manifest=b"{}", phase="Running")
    waiting = entry(DOCUMENT, pipeline="default/waiting", phase="Pending")
    for each in (good, waiting):
        each.partitions.add(stage="in", partition="a", term=9)
    routes = translate(table_pb2.SidecarTable(revision=1, pipelines=[bad, good, waiting]))
    assert set(routes.table.pipelines) == {"default/p"}
    assert routes.table.idle == {PartitionKey("default/waiting", "in", "a"): 9}
    assert any("default/new cannot run here" in line for line in caplog.messages)


def test_what_did_not_change_is_not_translated_again() -> None:
    """Unchanged pipelines are reused from the previous translation."""
    both = table()
    both.pipelines.append(entry(pipeline(source="a", sink="b"), pipeline="default/other"))
    before = translate(both)
    both.revision += 1
    both.pipelines[0].instances[0].term += 1
    after = translate(both, before)
    assert after.table == translate(both).table
    same = [after.table.pipelines[one] is before.table.pipelines[one] for one in after.parts]
    assert same == [False, True]
    del both.pipelines[1]
    assert translate(both, after).parts.keys() == {DOCUMENT.id}


def test_a_swap_is_one_step() -> None:
    """A swap is atomic, and leaves the old routes intact for their holders."""
    holder = RoutingTable()
    before = holder.routes
    new = translate(table())
    assert holder.swap(new) is before
    assert holder.routes is new
    assert holder.endpoints("default/p", "work") == ("127.0.0.1:1",)
    assert holder.endpoints("default/other", "work") == ()
    assert not before.services


def test_an_endpoint_that_only_a_document_names_is_called_too() -> None:
    """An instance with a static endpoint gets a local service, although none is registered."""
    message = table()
    instance = message.pipelines[0].instances[0]
    instance.service_id = ""
    instance.service_endpoint = "10.0.0.7:50053"
    routes = translate(message)
    (run,) = routes.table.pipelines["default/p"].instances_of("work")
    assert routes.services[run.service_id].endpoint == "10.0.0.7:50053"


def test_the_planner_knows_when_what_is_under_way_goes_on() -> None:
    """`conveyor plan` and the sidecar agree on which changes keep the records in flight."""
    stages = [
        {"id": "in", "source": "a"},
        {"id": "mid", "transform": "b"},
        {"id": "out", "sink": "c"},
    ]
    edges = [{"from": "in", "to": "mid"}, {"from": "mid", "to": "out"}]
    before = pipeline(stages=stages, edges=edges)
    versions = {
        "retry": ([*stages[:2], {**stages[2], "retry": {"attempts": 7}}], edges),
        "condition": (stages, [edges[0], {**edges[1], "when": 'type == "x"'}]),
        "lookup": ([stages[0], {"id": "mid", "lookup": "b"}, stages[2]], edges),
        "order": (stages, [edges[0], {**edges[1], "order": "key"}]),
        "spill": (stages, [edges[0], {**edges[1], "slow": "spill"}]),
        "edge": (stages, [*edges, {"from": "in", "to": "out"}]),
        "stage": ([stages[0], stages[2]], [{"from": "in", "to": "out"}]),
    }

    def routes(document: Pipeline) -> Any:
        given = table_pb2.SidecarTable(revision=1, sidecar_id="me", pipelines=[entry(document)])
        return translate(given).table.pipelines[document.id]

    kept = set()
    for name, (its_stages, its_edges) in versions.items():
        after = pipeline(stages=its_stages, edges=its_edges)
        goes_on = routes(after).continues(routes(before))
        assert keeps_ways(before, after) is goes_on, name
        kept |= {name} if goes_on else set()
    assert kept == {"retry", "condition", "lookup"}


def test_a_route_may_name_a_renamed_stage_by_its_first_or_previous_id() -> None:
    """Outputs that were retained before a rename are redelivered with their old routes."""
    stages = [
        {"id": "in", "source": "numbers"},
        {"id": "third", "sink": "store", "renamedFrom": "second"},
    ]
    found = entry(pipeline(stages=stages), storage_ids={"third": "first+7"})
    routes = translate(table_pb2.SidecarTable(pipelines=[found]))
    assert routes.stages["default/p", "in"].renamed == {"first": "third", "second": "third"}


def test_a_connector_source_reads_only_with_its_current_config_and_origin() -> None:
    """Its calls carry no config, and a sidecar that only hosts it does not run the pipeline."""
    source = {"id": "in", "source": "connector/kafka", "config": {"topics": ["${env:TOPIC}"]}}
    found = entry(pipeline(stages=[source, {"id": "out", "sink": "out"}]), origins={"in": "a"})
    found.hosted.add(stage="in", config_digest="new", sidecar_ids=["me"])
    found.partitions.add(stage="in", partition="0", term=1)

    def running() -> Any:
        return translate(table_pb2.SidecarTable(sidecar_id="me", pipelines=[found])).table.pipelines

    assert not running()
    said = found.instances.add(stage="in", sidecar_id="me", service_id="s").capabilities
    for digest, origin, stops in (("new", "a", False), ("old", "a", True), ("new", "b", True)):
        said.config_digest, said.origin = digest, origin
        assert running()["default/p"].partitions[0].draining is stops
    assert not running()["default/p"].stages["in"].config
