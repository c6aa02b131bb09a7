"""Restore a pipeline from a checkpoint."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2, checkpoint_pb2
from conveyor_operations.checkpoints.file import SavedPosition
from conveyor_operations.checkpoints.locations import AnyCheckpoint, store_failures
from conveyor_operations.checkpoints.pause import document_now, pausing
from conveyor_operations.checkpoints.progress import Progress, Say
from conveyor_operations.checkpoints.renamed_stages import current_ids
from conveyor_operations.checkpoints.stage_states import (
    EntryKey,
    StageState,
    instances_now,
    states_of,
)
from conveyor_operations.checkpoints.taking import positions_of
from conveyor_operations.errors import (
    OperationError,
    RejectedError,
)
from conveyor_operations.overview.figures import counted
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.core.pipeline_steps import NOT_DRAINED
from conveyor_registry.core.stage_databases import name_of
from conveyor_registry.model import DocumentRefused, Pipeline, document_of


class Restored(NamedTuple):
    """The result of a restore."""

    runs: bool
    """Whether the pipeline was running before the restore, and has therefore resumed."""
    paused_s: float
    before: admin_pb2.PipelineStatusResponse
    """The pipeline's status after it had stopped, before anything was restored."""


async def restore(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    ref: PipelineRef,
    drain_timeout_s: float,
    progress: Progress,
    *,
    with_document: bool,
    without: Collection[str] = (),
) -> Restored:
    """Reset a pipeline's positions and state to a checkpoint.

    A transform that tracks its changes since the checkpoint receives only the changed entries.

    Args:
        client: The client for the routers.
        checkpoint: The checkpoint to restore.
        ref: The pipeline.
        drain_timeout_s: How long the pipeline may take to stop.
        progress: Receives progress messages.
        with_document: Also apply the checkpoint's pipeline document.
        without: Saved stages that the pipeline may lack.

    Raises:
        OperationError: The restore failed. If nothing had been changed yet, the pipeline resumes.
            Otherwise it stays paused, partly restored.
    """
    document = await _document(client, checkpoint, ref) if with_document else None
    say, changing = progress.say, False
    added: list[StageState] = []
    if with_document:  # Download it all: the document changes before the needed state is known.
        with store_failures():
            await checkpoint.fetch(checkpoint.stages)
    began_s = time.monotonic()
    try:
        async with pausing(client, ref, drain_timeout_s, drained=False) as pause:
            ran, now = pause.resumes, current_ids(checkpoint.header, pause.status)
            if document is not None:
                await _put_back(client, document, now, dry_run=True)
                added = await _added_states(client, checkpoint, pause.status, now)
                await pause.stay()
                changing = True
                stages = Pipeline.parse(document).stages
                kept = {now.get(one.id) for one in stages if one.source is not None}
                await _rewind_added_sources(client, kept, ref, pause.status, say)
                await _put_back(client, document, now, dry_run=False)
                now = {one.id: one.id for one in stages}
            states = _by_saved_id(await states_of(client, ref), now)
            _check_stages(checkpoint, ref, [*states, *without])
            sources = await _sought(client, checkpoint, ref, now, say)
            differences = await _fetched(checkpoint, states, pause.status)
            say(f"pipeline {ref.name} stays paused until the restore is complete")
            await pause.stay()
            changing = True
            # Clear these now: all checks have passed, and a retry would not know these stages.
            await _clear(added, states, progress)
            added = []
            for name, stage in states.items():
                await pause.check()
                await _restore_state(stage, checkpoint, name, differences[name], progress)
            for source, positions in sources.items():
                await pause.check()
                await client.seek_back(
                    ref.name, namespace=ref.namespace, stage=source, positions=positions
                )
            await pause.check()
            changing, pause.resumes = False, ran
        return Restored(ran, time.monotonic() - began_s, pause.status)
    finally:
        if changing and added:
            names = ", ".join(sorted({one.stage.stage for one in added}))
            say(f"the newer version's state for {names} may remain in its databases")
        if changing:
            say(
                f"pipeline {ref.name} is only partly restored: repeat the restore, then run "
                f"`conveyor resume {ref.name}`"
            )


async def _put_back(
    client: RouterAdminClient, document: bytes, now: Mapping[str, str], *, dry_run: bool
) -> None:
    """Apply a checkpoint's document. `now` maps its stage IDs to the current ones."""
    refusal = "the checkpoint's pipeline document was rejected"
    await apply_one(client, document, refusal, nothing_under_way=True, renames=now, dry_run=dry_run)


def _by_saved_id(states: Iterable[StageState], now: Mapping[str, str]) -> dict[str, StageState]:
    """Key the states by their saved stage ID. New stages get a key that no checkpoint has."""
    saved = {current: stage for stage, current in now.items()}
    return {saved.get(one.stage.stage, f"{one.stage.stage} (new)"): one for one in states}


async def _fetched(
    checkpoint: AnyCheckpoint,
    states: Mapping[str, StageState],
    status: admin_pb2.PipelineStatusResponse,
) -> dict[str, set[EntryKey] | None]:
    """Download the state that the stages need, and return their `StageState.differences`."""
    # A call that is still in flight could change an entry after the differences were computed.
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
    ref: PipelineRef,
    status: admin_pb2.PipelineStatusResponse,
    say: Say,
) -> None:
    """Rewind the sources that are not `kept`, because routers keep a removed source's positions."""
    for stage, partitions in (await positions_of(client, ref, status)).items():
        if stage not in kept:
            starts = [checkpoint_pb2.Position(partition=one.partition) for one in partitions]
            await client.seek_back(ref.name, namespace=ref.namespace, stage=stage, positions=starts)
            say(
                f"source {stage} is not in the checkpoint, and starts from the beginning if it is "
                "added again"
            )


async def _added_states(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    status: admin_pb2.PipelineStatusResponse,
    now: Mapping[str, str],
) -> list[StageState]:
    """Return the states of the transform instances that were added after the checkpoint."""
    known = {(now.get(one.stage), one.service) for one in checkpoint.header.stages}
    found = await instances_now(client, status)
    return [
        one
        for stage, instances in found
        if (stage.stage, stage.connector_service or stage.service_name) not in known
        for one in instances
    ]


async def _clear(
    states: Sequence[StageState], restored: Mapping[str, StageState], progress: Progress
) -> None:
    """Clear the state of these stages, because their records are replayed if they are added again.

    A state that is about to be `restored` is skipped, even if another service shares it.
    """
    kept = {(one.stored_as, name_of(one.database)) for one in restored.values()}
    for state in states:
        try:
            if await state.look() and (state.stored_as, name_of(state.database)) not in kept:
                await state.replace((), progress)
        except (ControlError, OperationError) as error:
            progress.say(f"cannot clear the state of stage {state.stage.stage}: {error.message}")


async def _restore_state(
    state: StageState,
    checkpoint: AnyCheckpoint,
    saved: str,
    differences: set[EntryKey] | None,
    progress: Progress,
) -> None:
    """Restore one stage's state, which the checkpoint stores under the ID `saved`.

    `differences` is the result of `StageState.differences`.
    """
    name = state.stage.stage
    mark = checkpoint.mark_of(saved)
    if differences is None:
        count = await state.replace(checkpoint.of_stage(saved), progress, mark=mark)
        progress.say(f"{name}: restored {count} state entries")
        return
    if differences:
        entries = (one for one in checkpoint.of_stage(saved) if one[1:4] in differences)
        await state.replace(entries, progress, since=mark)
    progress.say(
        f"{name}: state restored; {counted(len(differences), 'entry', 'entries')} had changed "
        "since the checkpoint"
    )


def _check_stages(checkpoint: AnyCheckpoint, ref: PipelineRef, states: Collection[str]) -> None:
    if lost := [stage for stage in checkpoint.stages if stage not in states]:
        raise RejectedError(
            f"pipeline {ref.name} has no stateful stage {', '.join(lost)}, but the checkpoint "
            "contains its state",
            "use --document to also restore the pipeline's document, or --without STAGE to skip "
            "a stage",
        )


async def _document(
    client: RouterAdminClient, checkpoint: AnyCheckpoint, ref: PipelineRef
) -> bytes:
    """Return the checkpoint's pipeline document, with `enabled` set to false.

    It gets the current schedule, so that a rollback neither stops nor prunes checkpoints.

    Raises:
        RejectedError: This release cannot read the document.
    """
    saved = checkpoint.header.document
    metadata = {**saved.get("metadata", {}), "name": ref.name, "namespace": ref.namespace}
    schedule = (await document_now(client, ref))["spec"].get("checkpoints")
    spec = {**saved["spec"], "enabled": False, "checkpoints": schedule}
    document = {**saved, "metadata": metadata, "spec": spec}
    try:
        return document_of(document).canonical()
    except DocumentRefused as error:
        raise RejectedError(
            f"this release cannot read the checkpoint's pipeline document: {error}",
            "restore without --document",
        ) from error


async def _sought(
    client: RouterAdminClient,
    checkpoint: AnyCheckpoint,
    ref: PipelineRef,
    now: Mapping[str, str],
    say: Say,
) -> dict[str, list[checkpoint_pb2.Position]]:
    """Return the position at which each partition of each source resumes.

    Raises:
        RejectedError: The routers do not know the partitions of a source yet.
    """
    saved: dict[str, dict[str, SavedPosition]] = {}
    for one in checkpoint.header.positions:
        saved.setdefault(one.stage, {})[one.partition] = one
    status = await client.pipeline_status(ref.name, namespace=ref.namespace)
    known = await positions_of(client, ref, status)
    if strange := {stage for stage in saved if now.get(stage) not in known}:
        raise RejectedError(
            f"the partitions of {', '.join(sorted(strange))} in pipeline {ref.name} are not "
            "known yet",
            "let the pipeline run for a moment, then retry",
        )
    saved = {now[stage]: positions for stage, positions in saved.items()}
    sought: dict[str, list[checkpoint_pb2.Position]] = {}
    for stage, partitions in known.items():
        wanted = saved.get(stage, {})
        names = {one.partition for one in partitions}
        for name in names - wanted.keys():
            say(
                f"partition {name} of {stage} is not in the checkpoint, and starts from the "
                "beginning"
            )
        for name in wanted.keys() - names:
            say(f"partition {name} of {stage} no longer exists")
        sought[stage] = [
            wanted.get(name, SavedPosition(stage=stage, partition=name)).message()
            for name in sorted(names)
        ]
    return sought
