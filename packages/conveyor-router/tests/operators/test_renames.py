"""Renamed, removed and reset stages: what is kept, what is lost, and what needs confirmation."""

import pytest
import pytest_asyncio

from conveyor_grpc import errors
from conveyor_grpc.convert.table import head_message
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.checkpoint_pb2 import PositionCommit
from conveyor_grpc.wire.sidecar_pb2 import RegisterSidecarRequest
from conveyor_raft.router import RouterCommand, level_of

pytestmark = pytest.mark.asyncio

FLIGHTS = "default/flights"
DATABASES = {"count": "db-1@f", "sum": "db-1@f", "tally": "db-2@g", "out": "db-3@h"}
SERVICES = {"in": "source", "feed": "source", "mid": "transform", "out": "sink"}


class Flights:
    """The pipeline `in -> mid -> count -> out`; only `count` keeps state."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.admin = cluster.admin
        self.delivery = "at-least-once"

    async def register(self, *without, version=""):
        services = []
        for name in {**SERVICES, **DATABASES}.keys() - set(without):
            one = self.cluster.local("a", SERVICES.get(name, "transform"), name)
            one.description.stable_offsets = SERVICES.get(name) == "source"
            one.description.idempotent = name == "out"
            one.description.transactional = name in DATABASES
            one.description.database = DATABASES.get(name, "")
            services.append(one)
        await self.cluster.sidecars.register_sidecar(
            RegisterSidecarRequest(
                sidecar_id="a", boot_id="1", endpoint="a:9091", services=services, version=version
            )
        )

    async def start(self, delivery="at-least-once", stages="in mid count out"):
        self.delivery = delivery
        await self.register()
        await self.apply(stages)
        await self.commit("in", 10)

    async def commit(self, stage, ordinal, term=None):
        term = term or (await self.state()).partitions[FLIGHTS, stage, "p0"].term
        where = {"pipeline": FLIGHTS, "stage": stage, "partition": "p0", "term": term}
        commit = PositionCommit(**where, ordinal=ordinal, position=ordinal.to_bytes(8, "big"))
        await self.cluster.checkpoints.commit_positions("a", [commit])

    async def apply(self, stages, *, name="flights", spec=None, **options):
        """Apply stages written as `ID[=SERVICE][<OLD-ID]`, and plan."""
        written = []
        for word in stages.split():
            named, _, old = word.partition("<")
            stage, _, service = named.partition("=")
            kind = SERVICES.get(service or stage, "transform")
            written.append({"id": stage, kind: service or stage, "renamedFrom": old or None})
        document = self.cluster.pipeline(name, delivery=self.delivery, stages=written, **spec or {})
        (answer,) = (await self.admin.apply([document], **options)).documents
        await self.cluster.leader.plan()
        return answer

    async def state(self):
        return await self.cluster.leader.state()

    async def storage(self):
        return dict((await self.admin.pipeline_status("flights")).summary.storage_ids)

    async def positions(self):
        return {one.stage: one.ordinal for one in (await self.state()).positions_of(FLIGHTS)}


@pytest_asyncio.fixture
async def flights(cluster):
    return Flights(cluster)


def effects(answer):
    return [(one.stage, one.kind, one.needs_confirmation) for one in answer.effects]


def rejection(answer):
    assert answer.outcome == wire.APPLY_OUTCOME_REFUSED
    return " | ".join(one.message for one in answer.problems)


def accepted(answer):
    assert answer.outcome == wire.APPLY_OUTCOME_UPDATED, answer.problems
    return answer


async def test_new_ids_are_rejected_until_each_loss_is_confirmed(flights):
    await flights.start()
    changed = "read=in mid total=count out"
    answer = await flights.apply(changed)
    assert effects(answer) == [("in", "reread", True), ("count", "state-lost", True)]
    assert "add `renamedFrom: count` to stage 'total'" in rejection(answer)
    assert [one.path for one in answer.problems] == ["spec.stages[0]", "spec.stages[2]"]
    assert "source 'in'" in rejection(
        await flights.apply(changed, allow_reset=[f"{FLIGHTS}/count"])
    )
    assert await flights.positions() == {"in": 10}
    accepted(await flights.apply(changed, allow_reset=[f"{FLIGHTS}/count", f"{FLIGHTS}/in"]))
    assert await flights.positions() == {}
    # The discarded state does not come back with the old ID.
    accepted(await flights.apply("in mid count out", allow_reset=["*"]))
    assert (await flights.storage())["count"].startswith("count+")


@pytest.mark.parametrize("delivery", ["at-least-once", "exactly-once"])
async def test_renames_survive_chains_and_the_removal_of_the_key(flights, delivery):
    await flights.start(delivery)
    answer = accepted(await flights.apply("read=in<in mid b=count<count out"))
    assert effects(answer) == [("read", "renamed", False), ("b", "renamed", False)]
    accepted(await flights.apply("read=in mid c=count<b out"))
    assert effects(accepted(await flights.apply("read=in mid c=count out"))) == []
    assert await flights.storage() == {"read": "in", "c": "count"}
    assert await flights.positions() == {"read": 10}
    assert "state of stage 'c' is lost" in rejection(await flights.apply("read=in mid d=count out"))
    accepted(await flights.apply("in<read mid count<c out"))
    assert await flights.storage() == {}


async def test_the_required_database_moves_with_the_stage(flights):
    await flights.start("exactly-once")
    accepted(await flights.apply("in mid b=count<count store=out<out"))
    assert (await flights.state()).pipelines[FLIGHTS].databases == {"b": "db-1", "store": "db-3"}


async def test_a_reused_id_gets_its_own_storage(flights):
    await flights.start()
    accepted(await flights.apply("in mid b=count<count out"))
    accepted(await flights.apply("in mid b=count<count count=sum out"))
    storage = await flights.storage()
    assert storage["b"] == "count"
    assert storage["count"].startswith("count.")


async def test_a_swap_happens_once(flights):
    await flights.start(stages="in count sum out")
    for spec in ({}, {"enabled": False}, {}):
        accepted(await flights.apply("in sum=count<count count=sum<sum out", spec=spec))
        assert await flights.storage() == {"sum": "count", "count": "sum"}


async def test_a_late_commit_does_not_count_for_the_source_that_took_its_id(flights):
    def edges(*sources):
        return {"edges": [{"from": one, "to": "out"} for one in sources]}

    await flights.register()
    await flights.apply("in feed out", spec=edges("in", "feed"))
    await flights.commit("in", 10)
    await flights.commit("feed", 3)
    term = (await flights.state()).partitions[FLIGHTS, "in", "p0"].term
    accepted(await flights.apply("feed=in<in in=feed<feed out", spec=edges("feed", "in")))
    await flights.commit("in", 11, term)
    assert await flights.positions() == {"feed": 10, "in": 3}


async def test_exactly_once_reuses_an_id_only_when_drained(flights):
    await flights.start("exactly-once", "in count sum out")
    assert "the pipeline is Stopped, then apply" in rejection(
        await flights.apply("in sum=count<count count=sum<sum out")
    )


async def test_renaming_onto_a_stateful_stage_loses_that_state(flights):
    await flights.start(stages="in count sum out")
    assert "state of stage 'sum' is lost" in rejection(
        await flights.apply("in sum=count<count out")
    )


async def test_a_stateless_stage_is_renamed_freely(flights):
    await flights.start()
    answer = accepted(await flights.apply("in clean=mid count out"))
    assert effects(answer) == [("mid", "duplicates", False)]
    assert await flights.storage() == {}


async def test_effectively_once_protects_records_in_flight(flights):
    await flights.start("effectively-once")
    assert "may apply them twice" in rejection(await flights.apply("in clean=mid count out"))
    accepted(await flights.apply("in clean=mid<mid count out"))


async def test_a_pipeline_that_never_ran_has_nothing_to_lose(flights):
    await flights.register("out")
    await flights.apply("in mid count out")
    assert effects(accepted(await flights.apply("read=in mid total=count out"))) == []


async def test_state_is_known_after_its_service_is_gone(flights):
    await flights.start()
    await flights.register("count")
    await flights.cluster.leader.plan()
    assert "state of stage 'count' is lost" in rejection(await flights.apply("in mid out"))


@pytest.mark.parametrize("stage", ["count=tally", "tally<count"])
async def test_a_renamed_transform_needs_the_same_database(flights, stage):
    await flights.start()
    await flights.register("count")
    assert "rename count.state.sqlite*" in rejection(await flights.apply(f"in mid {stage} out"))
    assert "is not running" in rejection(await flights.apply("in mid count=absent out"))
    accepted(await flights.apply(f"in mid {stage.replace('tally', 'sum')} out"))


async def test_the_short_form_has_renames_too(flights):
    await flights.start()
    spec = {"source": "feed", "steps": ["mid", "sum"], "sink": "out"}
    (answer,) = (await flights.admin.apply([flights.cluster.pipeline(**spec)])).documents
    assert "`renamedFrom: {sum: count}`" in rejection(answer)
    document = flights.cluster.pipeline(**spec, renamedFrom={"feed": "in", "sum": "count"})
    accepted((await flights.admin.apply([document])).documents[0])
    assert await flights.storage() == {"feed": "in", "sum": "count"}


@pytest.mark.parametrize(
    ("stages", "words"),
    [
        ("in mid b=count<cont out", "has no stage 'cont'"),
        ("in mid b=count<out out", "is a sink, and cannot be renamed to a transform"),
        ("in a=mid<count b=count<count out", "already renamed from 'count'"),
        ("in mid count<count out", "the stage's own id"),
    ],
)
async def test_wrong_renames_are_rejected(flights, stages, words):
    await flights.start()
    assert words in rejection(await flights.apply(stages))


async def test_a_renamed_pipeline_is_reported(flights):
    await flights.start()
    answer = await flights.apply("in mid count out", name="trips", dry_run=True)
    assert [(one.kind, one.other) for one in answer.effects] == [("duplicate-pipeline", "flights")]
    assert not (await flights.apply("feed mid count out", name="trips")).effects


async def test_the_forecast_of_a_rename_reads_nothing_from_the_start(flights):
    await flights.start()
    stages = [{"id": "read", "source": "in", "renamedFrom": "in"}, {"id": "out", "sink": "out"}]
    response = await flights.admin.apply(
        [flights.cluster.pipeline(stages=stages)], dry_run=True, forecast=True, allow_reset=["*"]
    )
    source, *others = response.forecast.pipelines[0].stages
    assert (source.stage, source.partitions_from_start) == ("read", 0)
    assert "in" not in [one.stage for one in others]


async def test_earlier_releases_never_run_a_renamed_stage(flights):
    await flights.start()
    await flights.register(version="0.2.0")
    assert "upgrade a first" in rejection(await flights.apply("in mid b=count<count out"))
    with pytest.raises(errors.RefusedError, match="upgrade a first"):
        await flights.admin.reset_state("flights", ["count"])
    await flights.register(version="0.3.0")
    accepted(await flights.apply("in mid b=count<count out"))
    state = await flights.state()
    record = state.pipelines[FLIGHTS]
    update = RouterCommand.UpdatePipeline(
        pipeline_id=FLIGHTS, manifest=record.manifest, digest=record.digest
    )
    assert level_of(update, state) == 1
    accepted(await flights.apply("in mid b=count out"))
    assert level_of(update, await flights.state()) == 3
    head = head_message((await flights.state()).pipelines[FLIGHTS], (), (), {})
    assert b"renamedFrom" in head.manifest  # Sidecars of earlier releases reject this key.
    assert (head.storage_ids, head.databases) == ({"b": "count"}, {})
    with pytest.raises(errors.RefusedError, match="upgrade conveyor-cli"):
        await flights.cluster.channel.call(
            lambda channel: RouterAdminStub(channel).Seek,
            wire.SeekRequest(name="flights", dry_run=True),
            repeatable=True,
        )


async def test_a_seek_names_what_is_repeated_or_skipped(flights):
    await flights.start()
    back = await flights.admin.seek("flights", dry_run=True)
    assert effects(back) == [("count", "counted-twice", False), ("out", "written-again", False)]
    forward = await flights.admin.seek("flights", partitions=["p0"], offset=25, dry_run=True)
    assert [one.message for one in forward.effects] == ["source 'in' skips 15 offsets"]


async def test_a_seek_resets_state_in_the_same_step(flights):
    await flights.start()
    partial = await flights.admin.seek(
        "flights", partitions=["p0"], offset=5, reset_state=True, dry_run=True
    )
    assert "without the earlier records of 'in'" in partial.effects[0].message
    assert await flights.storage() == {}
    answer = await flights.admin.seek("flights", reset_state=True)
    assert effects(answer) == [("count", "state-reset", False), ("out", "written-again", False)]
    assert "without" not in answer.effects[0].message
    assert (await flights.storage()).keys() == {"count"}
    assert await flights.positions() == {}


async def test_each_reset_gives_new_storage_and_keeps_positions(flights):
    await flights.start()
    seen = set()
    for _ in range(2):
        await flights.admin.reset_state("flights", ["count"])
        seen.add((await flights.storage())["count"])
    assert len(seen) == 2
    assert await flights.positions() == {"in": 10}
    with pytest.raises(errors.NotFoundError, match="stateful stages: count"):
        await flights.admin.reset_state("flights", ["mid"])


async def test_sources_and_sinks_are_added_freely_but_merging_sources_rereads(flights):
    await flights.start()
    edges = [("in", "mid"), ("feed", "mid"), ("mid", "count"), ("count", "store")]
    spec = {"edges": [{"from": a, "to": b} for a, b in edges]}
    accepted(await flights.apply("in feed mid count store=out", spec=spec))
    await flights.commit("feed", 3)
    merged = await flights.apply("both=in<in mid count store=out")
    assert "reread" not in [one.kind for one in merged.effects]
    replaced = await flights.apply("all=feed mid count store=out")
    assert effects(replaced) == [("both", "reread", True)]


@pytest.mark.parametrize("stage", ["count", "total=count<count"])
async def test_incompatible_state_is_reset_once_with_the_confirmed_apply(flights, stage):
    await flights.start()
    changed, options = f"in {stage} out", {"incompatible_state": {f"{FLIGHTS}/count": "new keys"}}
    assert "'count' is lost: new keys" in rejection(await flights.apply(changed, **options))
    assert await flights.storage() == {}
    accepted(await flights.apply(changed, allow_reset=["*"], **options))
    storage = await flights.storage()
    assert storage[stage.partition("=")[0]].startswith("count+")
    await flights.apply(changed, allow_reset=["*"], **options)
    assert (await flights.storage(), await flights.positions()) == (storage, {"in": 10})


async def test_a_stage_without_acknowledged_input_has_no_state_to_lose(flights):
    await flights.register()
    await flights.apply("in mid count out")
    accepted(await flights.apply("in count out", incompatible_state={f"{FLIGHTS}/count": "why"}))
    assert await flights.storage() == {}
