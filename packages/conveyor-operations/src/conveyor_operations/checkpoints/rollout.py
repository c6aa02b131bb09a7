"""Run a whole version switch: validate, switch, watch the new version, and roll back."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NoReturn

from conveyor_config import Manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.checkpoints import switching
from conveyor_operations.checkpoints.locations import open_checkpoint
from conveyor_operations.checkpoints.progress import Progress, Say
from conveyor_operations.checkpoints.reports import Reporter
from conveyor_operations.checkpoints.restoring import restore
from conveyor_operations.checkpoints.saving import write_failures
from conveyor_operations.checkpoints.trial import Trial, watch
from conveyor_operations.errors import RejectedError
from conveyor_operations.pipelines.queries import incompatible_state
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.rejections import outcome_word
from conveyor_operations.results import SwitchFailedError, SwitchResult
from conveyor_registry.model import Pipeline


def pipeline_of(manifests: Manifests) -> Pipeline:
    """Return the only document of the manifests.

    Raises:
        RejectedError: There are other documents, or the pipeline is disabled.
    """
    document, *others = manifests.documents
    if others or not isinstance(document, Pipeline):
        raise RejectedError(
            "a switch takes exactly one pipeline document, because a savepoint covers nothing else",
            "apply the other documents first with `conveyor apply`",
        )
    if not document.plain()["spec"]["enabled"]:
        raise RejectedError(
            f"pipeline {document.name} has `enabled: false`, so the new version cannot be verified",
            "remove that setting",
        )
    return document


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """One switch of a pipeline to a new version.

    Attributes:
        document: The new version.
        target: The directory or bucket URL for the savepoint.
        watch_s: How long the new version must run.
        dead_letters_max: How many records it may dead-letter in that time.
        rollback: Whether to restore the savepoint if the new version fails.
        allow_reset: The stages that may lose their state or positions.
        drain_timeout_s: How long the pipeline may take to drain.
        say: Receives progress messages.
    """

    document: Pipeline
    target: str
    watch_s: float
    dead_letters_max: int
    rollback: bool
    allow_reset: Sequence[str]
    drain_timeout_s: float
    say: Say

    @property
    def pipeline(self) -> PipelineRef:
        """The pipeline that is switched."""
        return PipelineRef(self.document.namespace, self.document.name)

    async def run(
        self, client: RouterAdminClient, review: Callable[[wire.ApplyResponse], None]
    ) -> SwitchResult:
        """Switch the pipeline, unless it already has this version.

        Args:
            client: The client for the routers.
            review: Receives the result of a dry run first. It must raise if that was rejected.

        Raises:
            SwitchFailedError: The new version was applied and failed.
            OperationError: The switch could not start, or its outcome is unknown.
        """
        preview = await client.apply(
            [self.document.canonical()],
            dry_run=True,
            nothing_under_way=True,
            allow_reset=self.allow_reset,
            incompatible_state=await incompatible_state(client, [self.document]),
        )
        review(preview)
        if outcome_word(preview.documents[0]) == "unchanged":
            return SwitchResult(self.pipeline, "unchanged")
        reporter, timeout_s = Reporter(self.pipeline, self.target, self.say), self.drain_timeout_s
        with write_failures("savepoint"):
            savepoint, before, was_pushed = await switching.switch(
                client,
                self.document,
                reporter,
                timeout_s,
                Progress(self.say),
                allow_reset=self.allow_reset,
            )
        name = self.pipeline.name
        self.say(f"pipeline {name} has the new version; watching it for {self.watch_s:g} s")
        trial = Trial(before, self.watch_s, self.dead_letters_max)
        reason, status = await watch(client, self.document, trial, timeout_s)
        written = trial.since(status, "records_out", "Sink")
        result = SwitchResult(self.pipeline, "switched", savepoint, reason, written)
        if not reason:
            return result
        self.say(f"the new version failed: {reason}")
        back = f"`{switching.rollback_command(savepoint)}`"
        is_pushed = trial.has_run and (was_pushed or switching.is_pushed(status))
        if is_pushed or not self.rollback:
            lost = ", which loses the records pushed since the savepoint" if is_pushed else ""
            raise SwitchFailedError(
                f"pipeline {name} stays on the new version, which failed",
                f"fix it, or roll back with {back}{lost}",
                replace(result, outcome="not running"),
            )
        self.say(f"rolling back; if interrupted, run {back}, then `conveyor resume {name}`")
        return await self._roll_back(client, trial, result)

    async def _roll_back(
        self, client: RouterAdminClient, trial: Trial, result: SwitchResult
    ) -> NoReturn:
        pipeline, name = self.pipeline, self.pipeline.name
        async with open_checkpoint(result.savepoint) as found:
            restored = await restore(
                client,
                found,
                pipeline,
                self.drain_timeout_s,
                Progress(self.say),
                with_document=True,
            )
        written = trial.since(restored.before, "records_out", "Sink")
        result = replace(result, outcome="rolled back", records_written=written)
        hint = "fix the new version, then retry"
        if written:
            hint = f"remove the {written} records that its sinks wrote (they will recur); {hint}"
        if restored.runs and (waits := await switching.waits_for(client, pipeline)):
            raise SwitchFailedError(
                f"pipeline {name} was rolled back to the old version, but is not running: {waits}",
                "if a sink is waiting for the new version's database, apply the old manifest with"
                f" `abandonDatabase` set to that database; otherwise see"
                f" `conveyor why {name}`; {hint}",
                result,
            )
        state = "is running" if restored.runs else "is paused"
        raise SwitchFailedError(
            f"pipeline {name} was rolled back to the savepoint and {state} on the old version",
            hint,
            result,
        )
