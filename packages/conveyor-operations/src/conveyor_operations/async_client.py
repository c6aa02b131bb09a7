"""The asynchronous client. Each method connects to the routers and runs one operation."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from datetime import datetime
from pathlib import Path

from conveyor_config import Manifests
from conveyor_grpc.channel import split_endpoints
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2, dead_letters_pb2, taps_pb2
from conveyor_operations import conversion, taps
from conveyor_operations.checkpoints import locations, restoring
from conveyor_operations.checkpoints.locations import StoredCheckpoint
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.rollout import Rollout, pipeline_of
from conveyor_operations.checkpoints.saving import Saver
from conveyor_operations.connection import default_endpoints, router_channel
from conveyor_operations.dead_letters import requests
from conveyor_operations.dead_letters.data import groups
from conveyor_operations.dead_letters.editing import Edit, StoredLetter
from conveyor_operations.dead_letters.sidecars import Holder, Wanted
from conveyor_operations.defaults import DEFAULT_TIMEOUT_S
from conveyor_operations.doctor.examination import DoctorReport, examine
from conveyor_operations.errors import RejectedError
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.overview.cluster import look, require_available
from conveyor_operations.overview.diagnosis import explain_pipeline
from conveyor_operations.overview.why import Explanation
from conveyor_operations.pipelines.applying import SECONDS_EACH, read_manifests, submit
from conveyor_operations.pipelines.pausing import enable
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.rejections import ALL_STAGES
from conveyor_operations.pipelines.seeking import seek_source
from conveyor_operations.records.explaining import explain_record
from conveyor_operations.records.outcome import RecordOutcome
from conveyor_operations.results import (
    ApplyResult,
    CheckpointResult,
    ClusterStatus,
    DeadLetter,
    DeadLetterGroup,
    RedriveResult,
    RestoreResult,
    SeekResult,
    SwitchResult,
    TappedRecord,
)
from conveyor_operations.translation import translated_errors

_log = logging.getLogger("conveyor_operations")


class AsyncClient:
    """Operates a Conveyor cluster from asyncio code.

    The client authenticates with the certificate from `conveyor login`, if there is one. Each
    operation opens its own connection, so there is nothing to close, and operations may run
    concurrently. A `pipeline` argument is `NAME`, `NAMESPACE/NAME` or a `PipelineRef`. Failures
    raise a subclass of `OperationError`.

    ```python
    client = AsyncClient("localhost:50051")
    saved = await client.checkpoint("shop", to="checkpoints/")
    await client.restore(saved.name)
    ```

    Args:
        endpoints: Router addresses as `HOST:PORT`, in a sequence or separated by commas. The
            default is `CONVEYOR_ENDPOINT`, then the routers that `conveyor login` recorded, then
            `localhost:50051`.
        timeout: The timeout of each request to a router, in seconds.
        progress: Called with a line of text as a long operation advances. By default, the lines
            are logged to the `conveyor_operations` logger at level INFO.

    Raises:
        RejectedError: An address is invalid, or the stored certificate cannot be used.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: float = DEFAULT_TIMEOUT_S,
        progress: Callable[[str], None] | None = None,
    ) -> None:
        given = default_endpoints() if endpoints is None else endpoints
        try:
            self._endpoints = tuple(split_endpoints(",".join(_strings(given))))
        except ValueError as error:
            raise RejectedError(str(error)) from None
        self._timeout_s = timeout
        self._say: Callable[[str], None] = progress or _log.info

    async def apply(
        self,
        manifests: str | Path | Sequence[str | Path],
        *,
        dry_run: bool = False,
        allow_reset: bool = False,
    ) -> ApplyResult:
        """Apply manifests atomically: either all documents take effect or none does.

        Args:
            manifests: One or more files or directories. `${NAME}` in a value is replaced from the
                environment.
            dry_run: Report what would happen without changing anything.
            allow_reset: Allow renamed or removed stages to lose their state or positions.

        Raises:
            ApplyRejectedError: The cluster rejected a document.
            RejectedError: A file is unreadable or invalid.
        """
        loaded = await self._load(manifests)
        allowed = ALL_STAGES if allow_reset else ()
        async with self._routers(extra_s=len(loaded) * SECONDS_EACH) as client:
            response = await submit(client, loaded.documents, dry_run=dry_run, allow_reset=allowed)
        return conversion.apply_result(loaded, response, allow_reset=allow_reset)

    async def status(
        self, pipeline: str | PipelineRef | None = None, *, namespace: str = ""
    ) -> ClusterStatus:
        """Return the state of the routers, sidecars and pipelines.

        Args:
            pipeline: Include only this pipeline.
            namespace: Include only this namespace. An unqualified `pipeline` is looked up in it.

        Raises:
            MissingError: The pipeline does not exist.
            UnavailableError: The routers have no quorum, or the leader did not respond.
        """
        name = ""
        if pipeline is not None:
            bare = namespace and "/" not in str(pipeline)
            ref = PipelineRef.parse(f"{namespace}/{pipeline}" if bare else pipeline)
            if namespace not in {"", ref.namespace}:
                raise RejectedError(f"pipeline {ref} is not in namespace {namespace!r}")
            namespace, name = ref.namespace, ref.name
        async with self._routers() as client:
            view = await look(client, self._endpoints, namespace, name)
        require_available(view)
        return conversion.cluster_status(view)

    async def why(self, pipeline: str | PipelineRef) -> Explanation:
        """Explain why a pipeline is slow or stuck, or report that it is neither."""
        ref = PipelineRef.parse(pipeline)
        async with self._routers() as client:
            return await explain_pipeline(
                client, self._endpoints, ref.name, ref.namespace, timeout_s=self._timeout_s
            )

    async def explain(
        self,
        pipeline: str | PipelineRef,
        *,
        offset: int,
        partition: str | int | None = None,
        stage: str = "",
    ) -> RecordOutcome:
        """Report what became of a source record, as far as the sidecars still know.

        An unreachable sidecar does not raise: check `RecordOutcome.complete`.

        Args:
            pipeline: The pipeline.
            offset: The record's offset or, without stable offsets, the sidecar's number for it.
            partition: The partition. Required unless exactly one has a committed position.
            stage: The source's stage ID. Required if the pipeline has several sources.

        Raises:
            MissingError: The pipeline, the source or the partition is unknown.
        """
        ref = PipelineRef.parse(pipeline)
        async with self._routers() as client:
            return await explain_record(
                client,
                ref,
                sidecar_channel,
                stage=stage,
                partition=None if partition is None else str(partition),
                offset=offset,
                timeout_s=self._timeout_s,
            )

    async def doctor(self) -> DoctorReport:
        """Check the whole cluster, and return each problem with its remedy."""
        async with self._routers() as client:
            return await examine(client, self._endpoints)

    async def pause(self, pipeline: str | PipelineRef) -> bool:
        """Stop a pipeline's sources. Return False if the pipeline was already paused.

        This does not wait for in-flight records. The phase is `Stopped` once they have drained.
        """
        return await self._enable(PipelineRef.parse(pipeline), enabled=False)

    async def resume(self, pipeline: str | PipelineRef) -> bool:
        """Resume a pipeline from its committed positions. Return False if it was not paused."""
        return await self._enable(PipelineRef.parse(pipeline), enabled=True)

    async def seek(
        self,
        pipeline: str | PipelineRef,
        to: str | int,
        *,
        stage: str = "",
        partitions: Sequence[str] = (),
        reset_state: bool = False,
        dry_run: bool = False,
    ) -> SeekResult:
        """Move a source to another position, to replay or skip records.

        Replayed records count as new, so exactly-once sinks write them again.

        Args:
            pipeline: The pipeline.
            to: `"start"`, an offset, or a `Position.position`. An offset or position applies to
                exactly one partition.
            stage: The source's stage ID. Required if the pipeline has several sources.
            partitions: The partitions to move. The default is all of them.
            reset_state: Also clear the state of downstream transforms.
            dry_run: Report what would happen without changing anything.
        """
        ref = PipelineRef.parse(pipeline)
        async with self._routers() as client:
            response = await seek_source(
                client,
                ref,
                str(to),
                stage=stage,
                partitions=_strings(partitions),
                reset_state=reset_state,
                dry_run=dry_run,
            )
        return conversion.seek_result(response)

    async def dead_letters(
        self, pipeline: str | PipelineRef, *, stage: str = "", where: str = ""
    ) -> list[DeadLetterGroup]:
        """Return a pipeline's dead letters, grouped by stage and error, largest group first.

        Args:
            pipeline: The pipeline.
            stage: Count only the dead letters of this stage.
            where: Count only records that match this predicate, written like an edge's `when`.

        Raises:
            UnavailableError: A sidecar that may store dead letters did not respond.
        """
        wanted = Wanted(str(PipelineRef.parse(pipeline)), stage, filter=where)
        async with self._routers() as client:
            found = await requests.list_groups(
                client, wanted, sidecar_channel, timeout_s=self._timeout_s
            )
        requests.require_responses(wanted.pipeline, found.away, asked=bool(found.given))
        return [
            DeadLetterGroup(
                one["group"], one["stage"], one["reason"], one["letters"], one["latest"]
            )
            for one in groups(found.given)
        ]

    async def dead_letter(
        self, pipeline: str | PipelineRef, letter: str, *, original: bool = False
    ) -> DeadLetter:
        """Return one dead letter with its record.

        Args:
            pipeline: The pipeline.
            letter: The dead letter's name, `NUMBER@SIDECAR`.
            original: Return the record as it was before any edit.
        """
        stored = self._letter(pipeline, letter)
        async with self._routers() as client:
            return stored.result(await stored.read(client, original=original))

    async def edit_dead_letter(
        self,
        pipeline: str | PipelineRef,
        letter: str | DeadLetter,
        *,
        payload: bytes | str | None = None,
        key: bytes | str | None = None,
        headers: Mapping[str, str | None] | None = None,
        event_time: datetime | None = None,
        force: bool = False,
        revert: bool = False,
    ) -> DeadLetter:
        """Change the record that `redrive` will send. Its ID and the original are kept.

        Args:
            pipeline: The pipeline.
            letter: The dead letter's name, or a result of `dead_letter`. With a result, the edit
                is rejected if the record has changed since.
            payload: The new payload. For a table, an Arrow IPC stream or one JSON row per line.
            key: The new key.
            headers: The headers to set, with None for those to remove. The others are kept.
            event_time: The new event time, with a time zone.
            force: Store the payload even if it is empty, is no longer JSON, or does not fit the
                columns of its row.
            revert: Discard all earlier edits first.

        Raises:
            RejectedError: The edit is invalid, or conflicts with another edit or a redrive.
        """
        name, expect = (letter, "") if isinstance(letter, str) else (letter.name, letter.digest)
        edit = Edit(_bytes(payload), _bytes(key), headers, event_time, force, revert)
        stored = self._letter(pipeline, name)
        async with self._routers() as client:
            return stored.result(await stored.edit(client, edit, expect))

    async def redrive(
        self,
        pipeline: str | PipelineRef,
        *,
        stage: str = "",
        group: str = "",
        where: str = "",
        letters: Sequence[str] = (),
        to_stage: str = "",
        rate: float | None = None,
        dry_run: bool = False,
    ) -> RedriveResult:
        """Send dead letters through their pipeline again, and wait for the outcome.

        A partial redrive does not raise: check `RedriveResult.complete`. To continue a partial or
        cancelled redrive, repeat the call.

        Args:
            pipeline: The pipeline.
            stage: Select only the dead letters of this stage.
            group: Select only this group; see `dead_letters`.
            where: Select only records that match this predicate, written like an edge's `when`.
            letters: Select only these dead letters, each named `NUMBER@SIDECAR`.
            to_stage: Send the records to this stage, with new record IDs, instead of the stage
                that failed.
            rate: The maximum number of records per second. The default is no limit.
            dry_run: Count the dead letters without sending them.
        """
        if rate is not None and not rate > 0:
            raise RejectedError(f"rate must be positive, not {rate}")
        try:
            wanted = Wanted(
                str(PipelineRef.parse(pipeline)), stage, group, where, _strings(letters)
            )
        except ValueError as error:
            raise RejectedError(str(error)) from None

        def report(holder: Holder, counts: dead_letters_pb2.RedriveProgress) -> None:
            self._say(f"{holder.sidecar_id}: {counts.sent} sent, {counts.ended} acknowledged")

        async with self._routers() as client:
            state = await requests.run_redrive(
                client,
                wanted,
                sidecar_channel,
                report,
                replay=requests.new_redrive_id(),
                to_stage=to_stage,
                rate=rate or 0,
                dry_run=dry_run,
            )
        return conversion.redrive_result(state)

    async def tap(
        self,
        pipeline: str | PipelineRef,
        *,
        stage: str = "",
        where: str = "",
        mask: Collection[str] = (),
        limit: int | None = None,
        duration: float = taps.LOOK_MAX_S,
    ) -> AsyncGenerator[TappedRecord, None]:
        """Yield records as transforms and sinks receive them. Fast stages are sampled.

        Args:
            pipeline: The pipeline.
            stage: Observe only this stage. For a source, observe its direct downstream stages.
            where: Yield only records that match this predicate, written like an edge's `when`.
            mask: The names of fields and headers whose values are hidden. Keys are never hidden.
            limit: Stop after this many records.
            duration: Stop after this many seconds.

        Raises:
            UnavailableError: No sidecar is registered, or `duration` has passed and records may be
                missing because a sidecar was unreachable.
        """
        if limit is not None and limit < 1:
            raise RejectedError(f"limit must be at least 1, not {limit}")
        ref, unreachable, count = PipelineRef.parse(pipeline), set[str](), 0

        def report(endpoint: str, error: ControlError) -> None:
            unreachable.add(endpoint)
            self._say(f"{endpoint}: {error.message}")

        async with self._routers() as client:
            stages = await taps.stages_shown(client, ref.namespace, ref.name, stage)
            request = taps_pb2.TapRequest(pipeline=str(ref), stages=stages, filter=where)
            batches = await taps.open_tap(client, request, sidecar_channel, report)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + duration
        async with aclosing(batches):
            while loop.time() < deadline:
                # The timeout must not enclose the `yield`, or it would cancel the caller's code.
                try:
                    with translated_errors():
                        async with asyncio.timeout_at(deadline):
                            batch = await anext(batches)
                except TimeoutError:
                    break
                for tapped in batch.records:
                    yield conversion.tapped_record(tapped, _strings(mask))
                    count += 1
                    if count == limit:
                        return
        taps.require_reached(unreachable)

    async def checkpoint(
        self,
        pipeline: str | PipelineRef,
        *,
        to: str | Path = "checkpoints/",
        keep: int | None = None,
        drain_timeout: float = 300.0,
    ) -> CheckpointResult:
        """Save a pipeline's source positions, transform state and document.

        The pipeline pauses briefly to drain its in-flight records, and then resumes.

        Args:
            pipeline: The pipeline.
            to: A new file; or, for incremental checkpoints, `s3://BUCKET/PREFIX` or a directory.
                A directory must exist or be given as a string that ends in a slash.
            keep: Delete all but this many of the pipeline's newest checkpoints in the directory or
                bucket.
            drain_timeout: How long the pipeline may take to drain, in seconds.
        """
        saver = Saver(PipelineRef.parse(pipeline), str(to), self._say)
        if keep is not None and (keep < 1 or not saver.is_incremental):
            raise RejectedError("keep must be at least 1, and needs a directory or a bucket URL")
        async with self._routers() as client:
            result = conversion.checkpoint_result(await saver.save(client, drain_timeout))
            if keep is not None:
                await saver.prune(client, keep)
        return result

    async def list_checkpoints(
        self, location: str | Path = "checkpoints/"
    ) -> list[StoredCheckpoint]:
        """Return the checkpoints in a directory or bucket, newest first. No router is contacted."""
        return list(await asyncio.to_thread(locations.listed, str(location)))

    async def restore(
        self,
        checkpoint: str | Path,
        *,
        pipeline: str | PipelineRef | None = None,
        document: bool = False,
        without: Collection[str] = (),
        drain_timeout: float = 300.0,
    ) -> RestoreResult:
        """Reset a pipeline's source positions and transform state to a checkpoint.

        Records after the saved positions are read again as new records, so even exactly-once
        sinks write them again. If the restore fails midway, the pipeline stays paused: repeat the
        call, then call `resume`.

        Args:
            checkpoint: The checkpoint's name.
            pipeline: Restore into this pipeline instead of the one that was saved. An unqualified
                name is in the saved pipeline's namespace.
            document: Also apply the pipeline document that the checkpoint contains.
            without: Stateful stages in the checkpoint that the pipeline no longer has.
            drain_timeout: How long the pipeline may take to drain, in seconds.
        """
        async with locations.open_checkpoint(str(checkpoint)) as found, self._routers() as client:
            ref = PipelineRef.parse(found.header.pipeline)
            if pipeline is not None:
                ref = PipelineRef.parse(
                    pipeline if "/" in str(pipeline) else f"{ref.namespace}/{pipeline}"
                )
            restored = await restoring.restore(
                client,
                found,
                ref,
                drain_timeout,
                Progress(self._say),
                with_document=document,
                without=_strings(without),
            )
        return RestoreResult(ref, restored.runs, restored.paused_s)

    async def switch(
        self,
        manifest: str | Path,
        *,
        to: str | Path = "savepoints/",
        watch: float = 30.0,
        max_dead_letters: int = 0,
        rollback: bool = True,
        allow_reset: bool = False,
        drain_timeout: float = 300.0,
    ) -> SwitchResult:
        """Switch a running pipeline to a new version, and roll back if that version fails.

        Args:
            manifest: A file that contains exactly one pipeline document.
            to: The directory or `s3://BUCKET/PREFIX` for the savepoint of the old version.
            watch: How long the new version must run, in seconds.
            max_dead_letters: How many records it may dead-letter in that time.
            rollback: Restore the savepoint if the new version fails. A pipeline with a push source
                is not rolled back once it has run, because pushed records cannot be read again.
            allow_reset: Allow renamed or removed stages to lose their state or positions.
            drain_timeout: How long the pipeline may take to drain, in seconds.

        Raises:
            ApplyRejectedError: The cluster rejected the document. Nothing was changed.
            SwitchFailedError: The new version did not start, got stuck or dead-lettered too many
                records.
        """
        if not watch > 0 or max_dead_letters < 0:
            raise RejectedError("watch must be positive, and max_dead_letters must not be negative")
        loaded = await self._load(manifest)

        def review(preview: admin_pb2.ApplyResponse) -> None:
            (result,) = conversion.apply_result(loaded, preview, allow_reset=allow_reset).documents
            for line in (*result.warnings, *(effect.message for effect in result.effects)):
                self._say(line)

        rollout = Rollout(
            document=pipeline_of(loaded),
            target=str(to),
            watch_s=watch,
            dead_letters_max=max_dead_letters,
            rollback=rollback,
            allow_reset=ALL_STAGES if allow_reset else (),
            drain_timeout_s=drain_timeout,
            say=self._say,
        )
        async with self._routers() as client:
            return await rollout.run(client, review)

    @asynccontextmanager
    async def _routers(self, *, extra_s: float = 0.0) -> AsyncIterator[RouterAdminClient]:
        with translated_errors():
            async with router_channel(self._endpoints) as channel:
                yield RouterAdminClient(channel, timeout_s=self._timeout_s + extra_s)

    def _letter(self, pipeline: str | PipelineRef, name: str) -> StoredLetter:
        ref = PipelineRef.parse(pipeline)
        return StoredLetter(str(ref), name, sidecar_channel, self._timeout_s)

    async def _load(self, paths: str | Path | Sequence[str | Path]) -> Manifests:
        listed = [paths] if isinstance(paths, str | Path) else paths
        manifests = await asyncio.to_thread(read_manifests, listed)
        for warning in manifests.warnings:
            self._say(str(warning))
        return manifests

    async def _enable(self, pipeline: PipelineRef, *, enabled: bool) -> bool:
        async with self._routers() as client:
            applied = await enable(client, pipeline.namespace, pipeline.name, enabled=enabled)
        return applied.outcome != admin_pb2.APPLY_OUTCOME_UNCHANGED


def _bytes(given: object) -> bytes | None:
    if isinstance(given, str):
        return given.encode()
    if given is None or isinstance(given, bytes):
        return given
    raise RejectedError(f"a payload or key must be bytes or a string, not {type(given).__name__}")


def _strings(given: Collection[str]) -> list[str]:
    """Return a list of strings, treating a single string as one item rather than as characters."""
    return [given] if isinstance(given, str) else list(given)
