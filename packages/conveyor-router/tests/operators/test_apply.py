"""Applying documents is atomic and idempotent, and reports all problems."""

import base64
import json
import random
from typing import Any

import pytest

from conveyor_grpc import errors
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import errors_pb2
from conveyor_raft.router import RouterCommand, parts_of

CREATED = wire.APPLY_OUTCOME_CREATED
UPDATED = wire.APPLY_OUTCOME_UPDATED
UNCHANGED = wire.APPLY_OUTCOME_UNCHANGED
REFUSED = wire.APPLY_OUTCOME_REFUSED
SKIPPED = wire.APPLY_OUTCOME_SKIPPED


def outcomes(response: wire.ApplyResponse) -> list[int]:
    return [document.outcome for document in response.documents]


@pytest.mark.asyncio
async def test_applying_twice_changes_nothing(cluster: Any) -> None:
    """The second apply reports everything as unchanged and writes no entry."""
    documents = [cluster.transform("mid", config={"a": "1"}), cluster.pipeline()]
    first = await cluster.admin.apply(documents)
    assert first.applied
    assert outcomes(first) == [CREATED, CREATED]
    second = await cluster.admin.apply(documents)
    assert not second.applied
    assert outcomes(second) == [UNCHANGED, UNCHANGED]
    assert second.revision == first.revision


@pytest.mark.asyncio
async def test_a_changed_document_raises_its_version(cluster: Any) -> None:
    """The pipeline's version counts its changes."""
    await cluster.admin.apply([cluster.pipeline()])
    changed = cluster.pipeline(source="in", steps=["mid", "more"], sink="out")
    response = await cluster.admin.apply([changed])
    assert outcomes(response) == [UPDATED]
    assert response.documents[0].version == 2
    resource = await cluster.admin.get("Pipeline", "flights")
    assert resource.version == 2
    assert len(json.loads(resource.document)["spec"]["stages"]) == 4


@pytest.mark.asyncio
async def test_an_unknown_service_makes_it_wait_and_names_the_nearest(cluster: Any) -> None:
    """The pipeline is accepted as Pending, with an actionable warning."""
    await cluster.register("a", ("source", "in"), ("sink", "out"), ("transform", "enrich"))
    pipeline = cluster.pipeline(source="in", steps=["enrch"], sink="out")
    response = await cluster.admin.apply([pipeline])
    (document,) = response.documents
    assert (document.outcome, document.phase) == (CREATED, "Pending")
    (problem,) = document.problems
    assert problem.severity == errors_pb2.SEVERITY_WARNING
    assert problem.nearest == "enrich"
    assert "enrch" in document.reason
    await cluster.leader.plan()
    status = await cluster.admin.pipeline_status("flights")
    assert status.summary.phase == "Pending"
    assert "enrch" in status.summary.reason


@pytest.mark.asyncio
async def test_one_bad_document_stops_all(cluster: Any) -> None:
    """A valid document next to a rejected one is skipped, and nothing is stored."""
    cycle = cluster.pipeline(
        "bad",
        stages=[
            {"id": "in", "source": "in"},
            {"id": "x", "transform": "x"},
            {"id": "y", "transform": "y"},
            {"id": "out", "sink": "out"},
        ],
        edges=[
            {"from": "in", "to": "x"},
            {"from": "x", "to": "y"},
            {"from": "y", "to": "x"},
            {"from": "y", "to": "out"},
        ],
    )
    response = await cluster.admin.apply([cluster.pipeline(), cycle])
    assert not response.applied
    assert outcomes(response) == [SKIPPED, REFUSED]
    messages = [problem.message for problem in response.documents[1].problems]
    assert any("cycle" in message for message in messages)
    assert not (await cluster.leader.state()).pipelines


@pytest.mark.asyncio
async def test_a_malformed_document_is_refused_with_its_place(cluster: Any) -> None:
    """Unknown keys get a suggestion, and unparsable text gets its own error."""
    misspelt = cluster.pipeline(source="in", steps=["mid"], sink="out", enable=True)
    response = await cluster.admin.apply([misspelt, b"{not json"])
    assert outcomes(response) == [REFUSED, REFUSED]
    assert response.documents[0].problems[0].path == "spec.enable"
    assert response.documents[0].problems[0].nearest == "enabled"
    assert "JSON" in response.documents[1].problems[0].message


@pytest.mark.asyncio
async def test_the_same_document_twice_is_a_mistake(cluster: Any) -> None:
    """The router does not guess which one should apply."""
    response = await cluster.admin.apply([cluster.pipeline(), cluster.pipeline()])
    assert not response.applied
    assert REFUSED in outcomes(response)


@pytest.mark.asyncio
async def test_a_dry_run_says_what_would_happen_and_does_nothing(cluster: Any) -> None:
    """The outcomes match those of a real apply."""
    response = await cluster.admin.apply([cluster.pipeline()], dry_run=True)
    assert not response.applied
    assert outcomes(response) == [CREATED]
    assert not (await cluster.leader.state()).pipelines


@pytest.mark.asyncio
async def test_somebody_elses_apply_is_noticed(cluster: Any) -> None:
    """An intervening apply is a conflict, but a sidecar registration is not."""
    first = await cluster.admin.apply([cluster.pipeline()])
    await cluster.register("a", ("source", "in"))
    await cluster.admin.apply([cluster.transform("mid")], expected_revision=first.revision)
    with pytest.raises(errors.ConflictError, match="applied at revision"):
        await cluster.admin.apply([cluster.pipeline("other")], expected_revision=first.revision)


@pytest.mark.asyncio
async def test_an_empty_request_is_invalid(cluster: Any) -> None:
    """An empty request is the caller's mistake."""
    with pytest.raises(errors.InvalidRequestError, match="0 documents"):
        await cluster.admin.apply([])


def large_pipeline(cluster: Any, name: str) -> bytes:
    """Return a pipeline with 200 KB of incompressible configuration."""
    chance = random.Random(name)
    config = {"key": base64.b64encode(chance.randbytes(36_000)).decode()}
    steps = [{"id": f"s{n}", "transform": "mid", "config": config} for n in range(4)]
    stages = [{"id": "in", "source": "in"}, *steps, {"id": "out", "sink": "out"}]
    return cluster.pipeline(name, stages=stages)


@pytest.mark.long
@pytest.mark.asyncio
async def test_what_is_larger_than_a_log_entry_takes_effect_together(cluster: Any) -> None:
    """This also holds next to the leftovers of an apply whose router died."""
    left = RouterCommand.Batch(
        commands=tuple(
            RouterCommand.CreatePipeline(
                pipeline_id=f"default/left-{number}",
                manifest=random.Random(number).randbytes(100_000),
                digest="0f",
            )
            for number in range(20)
        )
    )
    await cluster.leader.plane.propose(parts_of(left, "left")[0])
    small = await cluster.admin.apply([cluster.pipeline("small")])
    assert outcomes(small) == [CREATED]
    assert not (await cluster.leader.state()).waiting_parts
    names = [f"large-{number}" for number in range(20)]
    documents = [large_pipeline(cluster, name) for name in names]
    patient = RouterAdminClient(cluster.channel, timeout_s=100)
    response = await patient.apply(documents)
    assert outcomes(response) == [CREATED] * 20
    state = await cluster.leader.state()
    assert set(state.pipelines) == {f"default/{name}" for name in ("small", *names)}
    assert not state.waiting_parts
    assert outcomes(await patient.apply(documents)) == [UNCHANGED] * 20


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_thousand_small_pipelines_are_one_apply(cluster: Any) -> None:
    """One more is rejected with the limit."""
    documents = [cluster.pipeline(f"p{number}") for number in range(1_001)]
    with pytest.raises(errors.InvalidRequestError, match=r"1,001 documents .* at most 1,000"):
        await cluster.admin.apply(documents)
    patient = RouterAdminClient(cluster.channel, timeout_s=100)
    response = await patient.apply(documents[:1_000])
    assert outcomes(response) == [CREATED] * 1_000


@pytest.mark.asyncio
async def test_what_was_there_is_told_with_an_update(cluster: Any) -> None:
    """A tool can then show a diff without a separate request."""
    documents = [cluster.transform("mid", config={"a": "1"}), cluster.pipeline()]
    assert [one.before for one in (await cluster.admin.apply(documents)).documents] == [b"", b""]
    changed = [
        cluster.transform("mid", config={"a": "2"}),
        cluster.pipeline(source="in", steps=[], sink="out"),
    ]
    transform, pipeline = (await cluster.admin.apply(changed, dry_run=True)).documents
    assert json.loads(transform.before)["spec"]["config"] == {"a": "1"}
    assert len(json.loads(pipeline.before)["spec"]["stages"]) == 3


@pytest.mark.asyncio
async def test_delete_of_a_document_warns_its_users(cluster: Any) -> None:
    """The warning names the pipeline that refers to it."""
    await cluster.admin.apply([cluster.transform("mid"), cluster.pipeline()])
    dry = await cluster.admin.delete("Transform", "mid", dry_run=True)
    assert (dry.existed, dry.deleted) == (True, False)
    assert "default/flights" in dry.problems[0].message
    assert (await cluster.admin.delete("Transform", "mid")).deleted
    assert not (await cluster.admin.delete("Transform", "mid")).existed


@pytest.mark.asyncio
async def test_a_deleted_pipeline_ends_and_is_gone(cluster: Any) -> None:
    """It cannot be applied again until the deletion has finished."""
    await cluster.run_flights()
    assert (await cluster.admin.delete("Pipeline", "flights")).deleted
    response = await cluster.admin.apply([cluster.pipeline()])
    assert outcomes(response) == [REFUSED]
    assert "being deleted" in response.documents[0].problems[0].message


@pytest.mark.asyncio
async def test_deleting_an_unknown_kind_names_the_nearest(cluster: Any) -> None:
    """Registered resources cannot be deleted with `Delete`."""
    with pytest.raises(errors.InvalidRequestError, match="Pipeline"):
        await cluster.admin.delete("pipline", "flights")


@pytest.mark.asyncio
async def test_a_forecast_tells_what_runs_and_changes_nothing(cluster: Any) -> None:
    """A dry run includes a forecast if it is requested and nothing is rejected."""
    await cluster.register("a", ("source", "in"), ("transform", "mid"), ("sink", "out"))
    revision = (await cluster.leader.state()).revision
    documents = [cluster.pipeline()]
    assert not (await cluster.admin.apply(documents, dry_run=True)).HasField("forecast")
    response = await cluster.admin.apply(documents, dry_run=True, forecast=True)
    (pipeline,) = response.forecast.pipelines
    assert (pipeline.phase_before, pipeline.phase_after) == ("", "Running")
    assert [stage.instances_after for stage in pipeline.stages] == [1, 1, 1]
    assert [list(move.names) for move in pipeline.stages[0].partitions] == [["p0", "p1"]]
    assert (await cluster.leader.state()).revision == revision
    refused = await cluster.admin.apply([*documents, b"{}"], dry_run=True, forecast=True)
    assert not refused.HasField("forecast")


@pytest.mark.asyncio
async def test_what_a_forecast_has_no_room_for_is_counted(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The instance counts stay correct."""
    monkeypatch.setattr("conveyor_router.operators.forecast.NAMES_MAX", 2)
    await cluster.register("a", ("source", "in"), ("transform", "mid"), ("sink", "out"))
    response = await cluster.admin.apply([cluster.pipeline()], dry_run=True, forecast=True)
    assert response.forecast.moves_left_out == 3
    (pipeline,) = response.forecast.pipelines
    assert [stage.instances_after for stage in pipeline.stages] == [1, 1, 1]


@pytest.mark.asyncio
async def test_stages_change_under_records_only_for_who_sets_a_stopped_pipeline_back(
    cluster: Any,
) -> None:
    """While the pipeline runs, `nothing_under_way` is honored only for a dry run."""
    await cluster.run_flights()
    for enabled in (True, False):
        other = cluster.pipeline(delivery="exactly-once", source="in", sink="out", enabled=enabled)
        for dry_run in (True, False):
            answer = await cluster.admin.apply([other], dry_run=dry_run, nothing_under_way=True)
            told = " ".join(one.message for one in answer.documents[0].problems)
            assert ("no record is in flight" in told) != dry_run


@pytest.mark.asyncio
async def test_a_pause_needs_no_services_but_any_other_change_does(cluster: Any) -> None:
    def service(kind: str, name: str, **declares: bool) -> bytes:
        head = {"apiVersion": "conveyor/v1", "kind": kind, "metadata": {"name": name}}
        return json.dumps({**head, "spec": {"declares": declares} if declares else {}}).encode()

    spec = {"delivery": "exactly-once", "source": "in", "sink": "out"}
    ends = [service("Source", "in", stableOffsets=True), service("Sink", "out", transactional=True)]
    assert (await cluster.admin.apply([*ends, cluster.pipeline(**spec)])).applied
    assert (await cluster.admin.apply([service("Source", "in")])).applied
    for change, outcome in (({"steps": ["mid"]}, REFUSED), ({}, UPDATED)):
        paused = cluster.pipeline(**spec, **change, enabled=False)
        assert outcomes(await cluster.admin.apply([paused])) == [outcome]
