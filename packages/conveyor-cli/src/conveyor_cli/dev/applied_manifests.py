"""Keep the cluster's pipelines in step with the manifests in a project directory.

A pipeline that is no longer in any manifest, for example after a rename, is disabled so that it
does not write alongside its successor. It keeps its positions in case it returns. If it has already
run, its successor would write everything again, so the user must apply the successor by hand.

A rejection may have a cause outside the file, such as a service that has not started yet. Rejected
files are therefore retried, and an unchanged rejection is printed only once.
"""

from __future__ import annotations

import contextlib
import json
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

from conveyor_cli.dev.project import near
from conveyor_cli.dev.screen import Screen
from conveyor_cli.display.apply_outcomes import document_before, outcome_lines, problem_lines
from conveyor_cli.errors import shown
from conveyor_cli.manifests import load_checked
from conveyor_config import ConfigError, Manifests, load_manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire.admin_pb2 import APPLY_OUTCOME_REFUSED, APPLY_OUTCOME_UNCHANGED
from conveyor_operations.pipelines.pausing import enable
from conveyor_operations.pipelines.queries import incompatible_state
from conveyor_operations.pipelines.rejections import unconfirmed
from conveyor_registry.core.data_effects import EffectKind
from conveyor_registry.model import AnyDocument, Pipeline, document_of
from conveyor_registry.model.short_pause import switched

NAME = "manifests"


class AppliedManifests:
    """Applies manifests and prints the results.

    Args:
        admin: The client for the router.
        screen: Receives all output.
        record: A file that stores the pipelines' names between runs.

    Attributes:
        paused: The IDs of the pipelines to apply in a paused state, for a replay with empty state.
    """

    def __init__(self, admin: RouterAdminClient, screen: Screen, record: Path) -> None:
        self.paused: set[str] = set()
        self._admin = admin
        self._screen = screen
        self._record = record
        self._is_early = False
        self._retries = True
        self._parts: Mapping[str, Manifests] = {}
        self._rejections: dict[str, list[str]] = {}
        """The problems last printed for each rejected file."""

    @property
    def rejected(self) -> list[str]:
        """The files that the router has rejected."""
        return list(self._rejections)

    async def apply_early(self, files: Sequence[Path]) -> None:
        """Apply the files before their services run, and print only what changes.

        A rejection or a warning may be due to the missing services, so `apply` must follow.
        """
        self._is_early = True
        try:
            await self.apply(files)
        finally:
            self._is_early = False

    async def apply(self, files: Sequence[Path], *, retries: bool = True) -> bool:
        """Apply the files. A rejected file does not block the others.

        Args:
            files: The project's manifests.
            retries: Whether the caller will call `retry`.

        Returns:
            False if the router could not be reached, in which case the caller should retry.
        """
        self._rejections, self._retries = {}, retries
        try:
            manifests = load_checked(map(near, files))
            parts = {str(file): load_manifests([near(file)]) for file in files}
        except ConfigError as error:
            self._screen.say(NAME, shown(str(error)), "red")
            self._screen.say(
                NAME, "nothing was changed; the pipelines keep running as before", "yellow"
            )
            return True
        for warning in () if self._is_early else manifests.warnings:
            self._screen.say(NAME, shown(str(warning)), "yellow")
        self._parts = parts
        try:
            if len(files) < 2 or not await self._applied(manifests):
                # Apply the files separately, so that a rejected one does not block the others.
                for file, part in parts.items():
                    await self._applied(part, file)
            await self._disable_others(parts, list(self._rejections))
        except ControlError as error:
            self._screen.say(NAME, shown(error.message), "red")
            return False
        return True

    async def retry(self) -> None:
        """Apply the rejected files again. The others are left alone: they may have been paused."""
        with contextlib.suppress(ControlError):
            for file in list(self._rejections):
                if await self._applied(self._parts[file], file):
                    await self._disable_others(self._parts, list(self._rejections))

    async def _applied(self, manifests: Manifests, file: str = "") -> bool:
        """Apply documents, print the outcome, and return whether they were accepted.

        A rejection is printed only for the documents of a single `file`, and only if it is new.
        """
        if not len(manifests):
            return True
        sent = [self._as_applied(one).canonical() for one in manifests.documents]
        problems, outcomes, is_held = await self._renamed_pipelines(sent, file), [], False
        if not problems:
            stale = await incompatible_state(self._admin, manifests.documents)
            replayed = [stage for stage in stale if stage.rpartition("/")[0] in self.paused]
            response = await self._admin.apply(sent, incompatible_state=stale, allow_reset=replayed)
            is_held = all(one.outcome != APPLY_OUTCOME_REFUSED for one in response.documents)
            problems = list(problem_lines(manifests, response))
            if unconfirmed(response):
                problems.append(
                    f"to confirm the reset, run {_apply_command(file, '--allow-reset')}"
                )
            before = [document_before(answer) for answer in response.documents]
            outcomes = list(outcome_lines(manifests, before, response))
            is_same = all(one.outcome == APPLY_OUTCOME_UNCHANGED for one in response.documents)
            if self._is_early and (is_same or not is_held):
                outcomes = []
        if not is_held and (not file or self._rejections.get(file) == problems):
            return False
        for line in outcomes if self._is_early else [*problems, *outcomes]:
            self._screen.say(NAME, line)
        if is_held:
            self._rejections.pop(file, None)
        else:
            self._rejections[file] = problems
        if not is_held and self._retries and not self._is_early:
            self._screen.say(NAME, f"{Path(file).name} is retried until it is accepted", "yellow")
        return is_held

    def _as_applied(self, document: AnyDocument) -> AnyDocument:
        if isinstance(document, Pipeline) and document.id in self.paused:
            return document_of(switched(document.plain(), enabled=False))
        return document

    async def _renamed_pipelines(self, sent: Sequence[bytes], file: str) -> list[str]:
        """Return a message for each new pipeline that duplicates one removed from the manifests."""
        present = {one.id for part in self._parts.values() for one in part.pipelines}
        return [
            f"{shown(effect.message)}. Restore the name, or confirm with {_apply_command(file)}"
            for answer in (await self._admin.apply(sent, dry_run=True)).documents
            for effect in answer.effects
            if effect.kind == EffectKind.DUPLICATE_PIPELINE
            and f"{answer.namespace}/{effect.other}" not in present
        ]

    async def _disable_others(self, parts: Mapping[str, Manifests], refused: Sequence[str]) -> None:
        """Disable pipelines that are no longer in any manifest.

        A pipeline whose file was rejected keeps running, because that file may contain its
        successor.
        """
        present = {
            (one.namespace, one.name): file
            for file, part in parts.items()
            for one in part.pipelines
        }
        known = json.loads(self._record.read_text()) if self._record.exists() else []
        left = []
        for namespace, name, *file in known:
            if (namespace, name) in present:
                continue
            if refused and (not file or file[0] in refused):
                left.append((namespace, name, *file))
                continue
            try:
                await enable(self._admin, namespace, name, enabled=False)
            except NotFoundError:
                continue
            forget = f"`conveyor delete pipeline {name}` also deletes its positions"
            self._screen.say(NAME, f"stopping {name}, which is no longer in any manifest; {forget}")
        held = [(*key, file) for key, file in present.items()]
        draft = self._record.with_suffix(".tmp")
        draft.write_text(json.dumps([*held, *left]))
        draft.replace(self._record)


def _apply_command(file: str, *options: str) -> str:
    """Return the command that applies a file by hand to this session's router."""
    words = ["conveyor", "apply", "-f", str(near(Path(file))), *options]
    return f"`{shown(shlex.join(words))}` in another terminal"
