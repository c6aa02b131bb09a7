"""`Seek`: where the partitions of a source are read on, by an operator's word.

What for: a source has forgotten the records at the committed position, a file is to be read once
more, a stretch that nobody wants is skipped. What was committed is replaced under the next terms,
so neither an owner that still reads nor a late commit can undo it. In the same step the end of
input is taken back from the stages behind the source, and those that need nothing of a database
that is gone take another one. With `reset_state`, that step also empties downstream state.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_grpc.convert.data_effects import effect_messages
from conveyor_grpc.convert.positions import position_message
from conveyor_grpc.errors import InvalidRequestError, NotFoundError, RefusedError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import checkpoint_pb2
from conveyor_raft.router import (
    PartitionOwner,
    PartitionSeek,
    PipelineRecord,
    RouterCommand,
    RouterState,
)
from conveyor_registry import instances_of, model
from conveyor_registry.core.ends_of_input import ends_taken_back
from conveyor_registry.core.seek_effects import SeekEffects
from conveyor_registry.core.stage_databases import databases_given_up
from conveyor_registry.core.stage_storage import storage_ids_in_use
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators.reset_state import reset_commands
from conveyor_router.operators.status import pipeline_record

_OFFSET_BYTES = 8


async def seek(plane: ControlPlane, request: wire.SeekRequest) -> wire.SeekResponse:
    """Answer a `SeekRequest` on the leader.

    Raises:
        InvalidRequestError: the request does not say which partition or position it means.
        NotFoundError: there is no such pipeline, source or partition.
        RefusedError: a router, a sidecar or the caller runs a release that is too old for it.
    """
    state = await plane.leader_state()
    record = pipeline_record(state, request.namespace, request.name)
    pipeline_id = record.pipeline_id
    _check_caller(record, request)
    stage = _source(record, request.stage)
    named = [one.partition for one in request.positions] or request.partitions
    chosen = _partitions(state, pipeline_id, stage, named)
    before = [_position(state, one) for one in chosen]
    target = request.WhichOneof("to")
    if request.positions:
        seeks = [_seek_to(one) for one in request.positions]
    elif target is None:
        seeks = [PartitionSeek(partition=one.partition) for one in chosen]
    elif len(chosen) == 1:
        stable = _stable_offsets(state, pipeline_id, stage)
        seeks = [_seek(request, before[0], stable)]
    else:
        raise InvalidRequestError(
            f"stage {stage!r} has {len(chosen)} partitions, and a position is one partition's own;"
            f" say which: {', '.join(one.partition for one in chosen[:10])}"
        )
    outcome = SeekEffects(state, record, stage, seeks)
    effects = effect_messages(outcome.effects(reset_state=request.reset_state))
    resets = reset_commands(state, record, outcome.stateful) if request.reset_state else ()
    if not request.dry_run:
        read_on = RouterCommand.SeekPartitions(
            pipeline_id=pipeline_id, stage=stage, partitions=tuple(seeks)
        )
        pipeline = model.Pipeline.parse(record.manifest)
        also = (
            *ends_taken_back(state, pipeline_id, pipeline, stage),
            *databases_given_up(state, record, stage, seeks, restored=bool(request.positions)),
            *resets,
        )
        await plane.propose(RouterCommand.Batch(commands=(*also, read_on)) if also else read_on)
        state = await plane.leader_state()
    return wire.SeekResponse(
        before=before, revision=state.revision, effects=effects, reset_state=request.reset_state
    )


def _check_caller(record: PipelineRecord, request: wire.SeekRequest) -> None:
    """Stop the checkpoints of an earlier CLI, which looks for state under a stage's current ID."""
    may_be_checkpoint = request.dry_run or request.positions
    if may_be_checkpoint and not request.knows_storage_ids and storage_ids_in_use(record):
        raise RefusedError(
            f"pipeline {record.pipeline_id} has renamed or reset stages; upgrade conveyor-cli to"
            " 0.3.0 or later"
        )


def _source(record: PipelineRecord, asked: str) -> str:
    pipeline = model.Pipeline.parse(record.manifest)
    sources = [one.id for one in pipeline.stages if one.kind is model.ServiceKind.SOURCE]
    if asked and asked not in sources:
        raise NotFoundError(f"pipeline {record.pipeline_id!r} has the sources {', '.join(sources)}")
    if not asked and len(sources) > 1:
        raise InvalidRequestError(
            f"pipeline {record.pipeline_id!r} has more than one source;"
            f" say which: {', '.join(sources)}"
        )
    return asked or sources[0]


def _partitions(
    state: RouterState, pipeline_id: str, stage: str, asked: Sequence[str]
) -> list[PartitionOwner]:
    known = {one.partition: one for one in state.partitions_of(pipeline_id, stage)}
    if not known:
        raise NotFoundError(
            f"stage {stage!r} has no partitions that could be read again: it has never run, or its"
            " records are pushed"
        )
    for name in asked:
        if name not in known:
            close = model.nearest(name, known)
            hint = f"; did you mean {close!r}?" if close else ""
            raise NotFoundError(f"stage {stage!r} has no partition {name!r}{hint}")
    return [known[name] for name in dict.fromkeys(asked)] or list(known.values())


def _position(state: RouterState, partition: PartitionOwner) -> checkpoint_pb2.Position:
    """Where a partition stands."""
    key = (partition.pipeline_id, partition.stage, partition.partition)
    record = state.positions.get(key)
    if record is not None:
        found = position_message(record)
    else:
        pipeline, stage, name = key
        found = checkpoint_pb2.Position(
            pipeline=pipeline, stage=stage, partition=name, term=partition.term
        )
    found.replay_term = partition.replay_term
    return found


def _stable_offsets(state: RouterState, pipeline_id: str, stage: str) -> bool | None:
    """Whether the source has promised stable offsets; None: none of its instances runs."""
    instances = instances_of(state, pipeline_id)
    said = (one.service.stable_offsets for one in instances if one.stage == stage)
    return next(said, None)


def _seek_to(saved: checkpoint_pb2.Position) -> PartitionSeek:
    """What a position means that was told once, and is given back."""
    if not saved.HasField("position"):
        return PartitionSeek(partition=saved.partition)
    return PartitionSeek(partition=saved.partition, position=saved.position, ordinal=saved.ordinal)


def _seek(
    request: wire.SeekRequest, before: checkpoint_pb2.Position, stable: bool | None
) -> PartitionSeek:
    """What a given offset or position means for a source.

    Raises:
        InvalidRequestError: the source counts otherwise.
    """
    if request.WhichOneof("to") == "offset":
        if stable is False:
            raise InvalidRequestError(
                f"source {before.stage!r} has no stable offsets, so a number means nothing to it;"
                " give a position as it has written it (with conveyor-sdk"
                f" j[{request.offset}]), or the beginning"
            )
        position, ordinal = request.offset.to_bytes(_OFFSET_BYTES, "big"), request.offset
    else:
        position, ordinal = request.position, before.ordinal
        if stable:
            if len(position) != _OFFSET_BYTES:
                raise InvalidRequestError(
                    f"source {before.stage!r} has stable offsets; give the number of the next one"
                )
            ordinal = int.from_bytes(position, "big")
    return PartitionSeek(partition=before.partition, position=position, ordinal=ordinal)
