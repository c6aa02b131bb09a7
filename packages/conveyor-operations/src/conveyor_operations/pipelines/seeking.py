"""Move a source to another position."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import checkpoint_pb2
from conveyor_operations.errors import RejectedError
from conveyor_operations.pipelines.positions import (
    START,
    PositionError,
    check,
    seeks_by_time,
    sought,
    sought_by_time,
)
from conveyor_operations.pipelines.reference import PipelineRef


async def seek_source(
    client: RouterAdminClient,
    pipeline: PipelineRef,
    target: str,
    *,
    stage: str = "",
    partitions: Sequence[str] = (),
    reset_state: bool = False,
    dry_run: bool = False,
) -> wire.SeekResponse:
    """Seek to `target`: `start`, an offset, a time, or a position in the notation of `positions`.

    Raises:
        RejectedError: The source could not read the position, or the leader cannot reset state.
    """
    request = partial(
        client.seek,
        pipeline.name,
        namespace=pipeline.namespace,
        stage=stage,
        partitions=partitions,
        reset_state=reset_state,
    )
    if reset_state and not (await request(dry_run=True)).reset_state:
        raise RejectedError(
            "the leader runs a release that cannot reset state; nothing was changed",
            "upgrade the routers",
        )
    if target == START:
        return await request(dry_run=dry_run)
    chosen = (await request(dry_run=True)).before
    if (by_time := await _by_time(client, target, chosen)) is not None:
        return await request(positions=by_time, dry_run=dry_run)
    if len(chosen) != 1:  # The router's error lists the partitions to choose from.
        return await request(position=target.encode(), dry_run=True)
    try:
        check(target)
        position = sought(target, await _committed(client, chosen[0]))
    except PositionError as error:
        hint = "run `conveyor get positions` to see the source's position format"
        raise RejectedError(str(error), hint) from None
    if isinstance(position, int):
        return await request(offset=position, dry_run=dry_run)
    return await request(position=position, dry_run=dry_run)


async def _by_time(
    client: RouterAdminClient, target: str, chosen: Sequence[checkpoint_pb2.Position]
) -> list[checkpoint_pb2.Position] | None:
    """Return the new positions if the target is a time and the source can seek to one."""
    if target.isdecimal() or not chosen:
        return None
    if not any(map(seeks_by_time, chosen)):
        committed = await _committed(client, chosen[0])
        if committed is None or not seeks_by_time(committed):
            return None
    try:
        position = sought_by_time(target)
    except PositionError as error:
        raise RejectedError(str(error), "give a past time with its UTC offset") from None
    if position is None:
        return None
    return [checkpoint_pb2.Position(partition=one.partition, position=position) for one in chosen]


async def _committed(
    client: RouterAdminClient, partition: checkpoint_pb2.Position
) -> checkpoint_pb2.Position | None:
    """Return the partition's committed position, or else the latest of any other in its source."""
    if partition.HasField("position"):
        return partition
    namespace, _, name = partition.pipeline.partition("/")
    status = await client.pipeline_status(name, namespace=namespace)
    others = [
        one for one in status.positions if one.stage == partition.stage and one.HasField("position")
    ]
    return max(others, key=lambda one: one.committed_at.ToNanoseconds(), default=None)
