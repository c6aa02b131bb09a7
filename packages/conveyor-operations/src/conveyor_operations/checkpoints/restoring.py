"""Having a pipeline go on from a checkpoint."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2, checkpoint_pb2
from conveyor_operations.checkpoints.file import SavedPosition
from conveyor_operations.checkpoints.locations import AnyCheckpoint, store_failures
from conveyor_operations.checkpoints.pause import pausing
from conveyor_operations.checkpoints.progress import Progress, Say
from conveyor_operations.checkpoints.renamed_stages import current_ids
from conveyor_operations.checkpoints.stage_states import Spot, StageState, instances_now, states_of
from conveyor_operations.checkpoints.taking import positions_of
from conveyor_operations.errors import (
    OperationError,
    RejectedError,
)
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.core.pipeline_steps import NOT_DRAINED
from conveyor_registry.core.stage_databases import name_of
from conveyor_registry.model import DocumentRefused, Pipeline, document_of


class Restored(NamedTuple):
    """What has become of a pipeline."""

    runs: bool
    """It was not paused before, and is not now."""
    rested_s: float
    before: admin_pb2.PipelineStatusResponse
    """How it was when it had come to rest."""


async def restore(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    place: PipelineRef,
    drain_timeout_s: float,
    progress: Progress,
    *,
    with_document: bool,
    without: Collection[str] = (),
) -> Restored:
    """Have a pipeline go on from a checkpoint.

    A transform that knows what has changed since the checkpoint is sent only that.

    Args:
        client: Of the routers.
        checkpoint: To go on from.
        place: The pipeline.
        drain_timeout_s: So long it may take to come to rest.
        progress: Hears how far this is.
        with_document: It gets the checkpoint's document, too.
        without: Stages of the checkpoint that it need not have any more.

    Raises:
        OperationError: It cannot, and goes on as it was; or it stays paused with a part of it.
    """
    document, say = _document(checkpoint, place) if with_document else None, progress.say
    changing = False
    added: list[StageState] = []
    if with_document:  # it is changed before anybody can say which states are needed
        with store_failures():
            await checkpoint.fetch(checkpoint.stages)
    began_s = time.monotonic()
    try:
        async with pausing(client, place, drain_timeout_s, drained=False) as rest:
            ran, now = rest.goes_on, current_ids(checkpoint.header, rest.status)
            if document is not None:
                await _put_back(client, document, now, dry_run=True)
                added = await _added_states(client, checkpoint, rest.status, now)
                await rest.stay()
                changing = True
                stages = Pipeline.parse(document).stages
                kept = {now.get(one.id) for one in stages if one.source is not None}
                await _rewind_added_sources(client, kept, place, rest.status, say)
                await _put_back(client, document, now, dry_run=False)
                now = {one.id: one.id for one in stages}
            states = _by_saved_id(await states_of(client, place), now)
            _check_stages(checkpoint, place, [*states, *without])
            sources = await _sought(client, checkpoint, place, now, say)
            differences = await _fetched(checkpoint, states, rest.status)
            say(f"pipeline {place.name} is paused until all is restored")
            await rest.stay()
            changing = True
            # Nothing refuses any more; and a repeated command would not know these stages.
            await _clear(added, states, progress)
            added = []
            for name, stage in states.items():
                await rest.check()
                await _restore_state(stage, checkpoint, name, differences[name], progress)
            for source, positions in sources.items():
                await rest.check()
                await client.seek_back(
                    place.name, namespace=place.namespace, stage=source, positions=positions
                )
            await rest.check()
            changing, rest.goes_on = False, ran
        return Restored(ran, time.monotonic() - began_s, rest.status)
    finally:
        if changing and added:
            names = ", ".join(sorted({one.stage.stage for one in added}))
            say(f"what the later version remembers in {names} may be left in its databases")
        if changing:
            say(
                f"only a part of pipeline {place.name} is restored: repeat the command, then"
                f" `conveyor resume {place.name}`"
            )


async def _put_back(
    client: RouterAdminClient, document: bytes, now: Mapping[str, str], *, dry_run: bool
) -> None:
    """Apply a checkpoint's document; `now` has the current ID of each of its stages."""
    refusal = "the pipeline's document of that time is refused"
    await apply_one(client, document, refusal, nothing_under_way=True, renames=now, dry_run=dry_run)


def _by_saved_id(states: Iterable[StageState], now: Mapping[str, str]) -> dict[str, StageState]:
    """Return states by their stage's ID in the checkpoint; the others by a name that it lacks."""
    saved = {current: stage for stage, current in now.items()}
    return {saved.get(one.stage.stage, f"{one.stage.stage} (new)"): one for one in states}


async def _fetched(
    checkpoint: AnyCheckpoint,
    states: Mapping[str, StageState],
    status: admin_pb2.PipelineStatusResponse,
) -> dict[str, set[Spot] | None]:
    """Fetch what stages need of a checkpoint; return their `StageState.differences`."""
    # A call that is still under way may change an entry after the differences are known.
    is_still = NOT_DRAINED not in status.summary.reason
    differences = {
        name: await stage.differences(checkpoint.mark_of(name)) if is_still else None
        for name, stage in states.items()
    }
    with store_failures():
        await checkpoint.fetch([name for name in states if differences[name] != set()])
    return differences


async def _rewind_added_sources(
    client: RouterAdminClient,
    kept: Collection[str | None],
    place: PipelineRef,
    status: admin_pb2.PipelineStatusResponse,
    say: Say,
) -> None:
    """Rewind the sources that are not `kept`: routers keep the positions of removed ones."""
    for stage, partitions in (await positions_of(client, place, status)).items():
        if stage not in kept:
            starts = [checkpoint_pb2.Position(partition=one.partition) for one in partitions]
            await client.seek_back(
                place.name, namespace=place.namespace, stage=stage, positions=starts
            )
            say(f"source {stage} is not in the checkpoint, and begins anew if it comes again")


async def _added_states(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    status: admin_pb2.PipelineStatusResponse,
    now: Mapping[str, str],
) -> list[StageState]:
    """Return where transforms may remember something that the checkpoint's pipeline had not."""
    known = {(now.get(one.stage), one.service) for one in checkpoint.header.stages}
    found = await instances_now(client, status)
    return [
        one
        for stage, instances in found
        if (stage.stage, stage.service_name) not in known
        for one in instances
    ]


async def _clear(
    states: Sequence[StageState], restored: Mapping[str, StageState], progress: Progress
) -> None:
    """Have stages remember nothing: if they come again, so do the records that they have had.

    A state that is to be `restored` is left alone, though another service has it, too.
    """
    kept = {(one.stored_as, name_of(one.database)) for one in restored.values()}
    for state in states:
        try:
            if await state.look() and (state.stored_as, name_of(state.database)) not in kept:
                await state.replace((), progress)
        except (ControlError, OperationError) as error:
            progress.say(f"stage {state.stage.stage} keeps what it remembers: {error.message}")


async def _restore_state(
    state: StageState,
    checkpoint: AnyCheckpoint,
    saved: str,
    differences: set[Spot] | None,
    progress: Progress,
) -> None:
    """Have a stage remember what it did; it is `saved` under this ID in the checkpoint.

    `differences` are as `StageState.differences` has them.
    """
    name = state.stage.stage
    mark = checkpoint.mark_of(saved)
    if differences is None:
        count = await state.replace(checkpoint.of_stage(saved), progress, mark=mark)
        progress.say(f"{name} remembers {count} entries")
        return
    if differences:
        entries = (one for one in checkpoint.of_stage(saved) if one[1:4] in differences)
        await state.replace(entries, progress, since=mark)
    progress.say(f"{name} remembers what it did: {len(differences)} entries had changed since")


def _check_stages(checkpoint: AnyCheckpoint, place: PipelineRef, states: Collection[str]) -> None:
    if lost := [stage for stage in checkpoint.stages if stage not in states]:
        raise RejectedError(
            f"pipeline {place.name} has no stage {', '.join(lost)} with a state, and the"
            " checkpoint has what it remembers",
            "--document restores the pipeline's document, too; --without STAGE leaves a stage out",
        )


def _document(checkpoint: AnyCheckpoint, place: PipelineRef) -> bytes:
    """Return the pipeline's document of then, paused.

    Raises:
        OperationError: This release cannot read it.
    """
    saved = checkpoint.header.document
    metadata = {**saved.get("metadata", {}), "name": place.name, "namespace": place.namespace}
    document = {**saved, "metadata": metadata, "spec": {**saved["spec"], "enabled": False}}
    try:
        return document_of(document).canonical()
    except DocumentRefused as error:
        raise RejectedError(
            f"the pipeline's document of that time is none for this release: {error}",
            "restore without --document",
        ) from error


async def _sought(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    place: PipelineRef,
    now: Mapping[str, str],
    say: Say,
) -> dict[str, list[checkpoint_pb2.Position]]:
    """Return where each source reads on.

    Raises:
        OperationError: The routers do not know the partitions of one yet.
    """
    saved: dict[str, dict[str, SavedPosition]] = {}
    for one in checkpoint.header.positions:
        saved.setdefault(one.stage, {})[one.partition] = one
    status = await client.pipeline_status(place.name, namespace=place.namespace)
    known = await positions_of(client, place, status)
    if strange := {stage for stage in saved if now.get(stage) not in known}:
        raise RejectedError(
            f"nobody knows the partitions of {', '.join(sorted(strange))} in pipeline {place.name}",
            "let the pipeline run for a moment, then repeat the command",
        )
    saved = {now[stage]: positions for stage, positions in saved.items()}
    sought: dict[str, list[checkpoint_pb2.Position]] = {}
    for stage, partitions in known.items():
        wanted = saved.get(stage, {})
        names = {one.partition for one in partitions}
        for name in names - wanted.keys():
            say(f"partition {name} of {stage} is newer, and begins anew")
        for name in wanted.keys() - names:
            say(f"partition {name} of {stage} is not known any more")
        sought[stage] = [
            wanted.get(name, SavedPosition(stage=stage, partition=name)).message()
            for name in sorted(names)
        ]
    return sought
