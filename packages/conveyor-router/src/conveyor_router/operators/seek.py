"""`Seek`: moves the committed positions of a source's partitions.

An operator seeks to replay a file, to skip unwanted records, or because the source no longer has
the records at the committed position. The new positions get new terms, so neither a current owner
nor a late commit can overwrite them.

The same batch clears the end of input for the downstream stages, and lets stages that need nothing
from a lost database switch to a new one. With `reset_state`, it also empties downstream state.

If the source now reads another input, the seek adopts that origin, and the partitions that it does
not name start from the beginning. The positions of a checkpoint adopt no origin.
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
from conveyor_registry.core.seek_effects import SeekEffects, is_to_time
from conveyor_registry.core.stage_databases import databases_given_up
from conveyor_registry.core.stage_origins import awaited_origin
from conveyor_registry.core.stage_storage import storage_ids_in_use
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators.reset_state import reset_commands
from conveyor_router.operators.status import pipeline_record

_OFFSET_BYTES = 8


async def seek(plane: ControlPlane, request: wire.SeekRequest) -> wire.SeekResponse:
    """Handle a `SeekRequest` on the leader.

    Raises:
        InvalidRequestError: The partition or position is ambiguous.
        NotFoundError: The pipeline, source or partition does not exist.
        RefusedError: A router, a sidecar or the caller runs a release that is too old.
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
            f"stage {stage!r} has {len(chosen)} partitions, but a position applies to only one; "
            f"choose one of: {', '.join(one.partition for one in chosen[:10])}"
        )
    origin = "" if request.positions else awaited_origin(state, record, stage)
    if origin:
        known = {one.partition for one in state.partitions_of(pipeline_id, stage)}
        others = known - {one.partition for one in seeks}
        seeks += [PartitionSeek(partition=name) for name in sorted(others)]
    outcome = SeekEffects(state, record, stage, seeks, origin)
    effects = effect_messages(outcome.effects(reset_state=request.reset_state))
    resets = reset_commands(state, record, outcome.stateful) if request.reset_state else ()
    if not request.dry_run:
        read_on = RouterCommand.SeekPartitions(
            pipeline_id=pipeline_id, stage=stage, partitions=tuple(seeks)
        )
        pipeline = model.Pipeline.parse(record.manifest)
        restored = bool(request.positions) and not all(map(is_to_time, seeks))
        also = (
            *ends_taken_back(state, pipeline_id, pipeline, stage),
            *databases_given_up(state, record, stage, seeks, restored=restored),
            *resets,
            *(
                [RouterCommand.SetStageOrigins(pipeline_id=pipeline_id, origins={stage: origin})]
                if origin
                else ()
            ),
        )
        await plane.propose(RouterCommand.Batch(commands=(*also, read_on)) if also else read_on)
        state = await plane.leader_state()
    return wire.SeekResponse(
        before=before, revision=state.revision, effects=effects, reset_state=request.reset_state
    )


def _check_caller(record: PipelineRecord, request: wire.SeekRequest) -> None:
    """Reject checkpoints by an earlier CLI, which looks for state under a stage's current ID."""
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
        raise NotFoundError(
            f"pipeline {record.pipeline_id!r} has no source {asked!r}; its sources are "
            f"{', '.join(sources)}"
        )
    if not asked and len(sources) > 1:
        raise InvalidRequestError(
            f"pipeline {record.pipeline_id!r} has more than one source; choose one of: "
            f"{', '.join(sources)}"
        )
    return asked or sources[0]


def _partitions(
    state: RouterState, pipeline_id: str, stage: str, asked: Sequence[str]
) -> list[PartitionOwner]:
    known = {one.partition: one for one in state.partitions_of(pipeline_id, stage)}
    if not known:
        raise NotFoundError(
            f"stage {stage!r} has no partitions to seek: it has never run, or it is a push source"
        )
    for name in asked:
        if name not in known:
            close = model.nearest(name, known)
            hint = f"; did you mean {close!r}?" if close else ""
            raise NotFoundError(f"stage {stage!r} has no partition {name!r}{hint}")
    return [known[name] for name in dict.fromkeys(asked)] or list(known.values())


def _position(state: RouterState, partition: PartitionOwner) -> checkpoint_pb2.Position:
    """Return the current position of a partition."""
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
    """Return whether the source declares stable offsets, or None if it has no instances."""
    instances = instances_of(state, pipeline_id)
    said = (one.service.stable_offsets for one in instances if one.stage == stage)
    return next(said, None)


def _seek_to(saved: checkpoint_pb2.Position) -> PartitionSeek:
    """Convert a previously reported position to a seek."""
    if not saved.HasField("position"):
        return PartitionSeek(partition=saved.partition)
    return PartitionSeek(partition=saved.partition, position=saved.position, ordinal=saved.ordinal)


def _seek(
    request: wire.SeekRequest, before: checkpoint_pb2.Position, stable: bool | None
) -> PartitionSeek:
    """Convert the request's offset or position to a seek.

    Raises:
        InvalidRequestError: The source uses the other kind of position.
    """
    if request.WhichOneof("to") == "offset":
        if stable is False:
            raise InvalidRequestError(
                f"source {before.stage!r} has no stable offsets, so it cannot seek to a number; "
                "give a position in the source's own format (with conveyor-sdk "
                f"j[{request.offset}]), or seek to the beginning"
            )
        position, ordinal = request.offset.to_bytes(_OFFSET_BYTES, "big"), request.offset
    else:
        position, ordinal = request.position, before.ordinal
        if stable:
            if len(position) != _OFFSET_BYTES:
                raise InvalidRequestError(
                    f"source {before.stage!r} has stable offsets; give the number of the next "
                    "offset to read"
                )
            ordinal = int.from_bytes(position, "big")
    return PartitionSeek(partition=before.partition, position=position, ordinal=ordinal)
