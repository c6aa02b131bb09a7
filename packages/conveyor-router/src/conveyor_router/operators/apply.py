"""`Apply` and `Delete`: validates documents and turns them into one atomic command.

Each document is validated against the rest of the request and the stored state, and all problems
are reported together. If all documents are valid, one batch stores them atomically, even if it
spans several log entries. Unchanged documents (equal digests) are not proposed.

Validating a thousand documents takes about a second, so it yields to the event loop after each one.
The final decision is made without yielding, from a single state.

A lock serializes applies on the leader. If the leader changes in between, the old leader's proposal
fails, and pipeline updates are also guarded by their expected version.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any, cast
from unicodedata import category

from conveyor_grpc.convert.data_effects import effect_messages
from conveyor_grpc.convert.problems import problem_message
from conveyor_grpc.errors import ConflictError, InvalidRequestError, RefusedError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.errors_pb2 import SEVERITY_WARNING, Problem
from conveyor_raft.router import (
    PipelinePhase,
    PipelineRecord,
    RouterCommand,
    RouterState,
    SingleCommand,
    clearing_part,
    parts_of,
    pieces_of,
)
from conveyor_raft.router.commands import Batch
from conveyor_registry import Matcher, model
from conveyor_registry.core import changed_ways
from conveyor_registry.core.data_effects import left_behind
from conveyor_registry.core.matching import applied_document, parsed_pipeline
from conveyor_registry.core.pipeline_change import DuplicatePipelines, PipelineChange
from conveyor_registry.core.quotas import Quotas
from conveyor_registry.core.stage_storage import outdated_sidecars
from conveyor_registry.model.addresses import check_address
from conveyor_registry.model.validate import check_meaning
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import sees
from conveyor_router.operators.forecast import Forecaster
from conveyor_router.operators.policy_upgrades import check_new_policies

_log = logging.getLogger(__name__)
BEFORE_BYTES_MAX = 4 << 20
"""The total size of the previous document versions in one response."""


@dataclass(slots=True)
class _Candidate:
    """One document of a request, with its validation results."""

    answer: wire.AppliedDocument
    document: model.AnyDocument | None = None
    problems: list[model.Problem] = field(default_factory=list)
    preceding: Sequence[SingleCommand] = ()
    """Renames and resets, which are recorded just before the document."""

    @property
    def refused(self) -> bool:
        """Whether an error was found."""
        return bool(model.errors_of(self.problems))


def service_names(
    state: RouterState, documents: Iterable[model.ServiceDocument]
) -> model.ServiceNames:
    """Return the names of the registered and declared services that the caller may see."""
    registered = (
        (one.namespace, model.ServiceKind(one.service_type.value), one.service_name)
        for one in state.services.values()
        if sees(one.namespace)
    )
    return model.ServiceNames(registered, documents)


class Applier:
    """Applies and deletes documents. Each router has one."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._lock = asyncio.Lock()
        self._forecaster = Forecaster(plane)

    async def apply(self, request: wire.ApplyRequest) -> wire.ApplyResponse:
        """Handle an `ApplyRequest` on the leader.

        Raises:
            ConflictError: Something was applied after `expected_revision`.
            InvalidRequestError: The request has no documents, or too many.
        """
        refusal = model.too_much(request.documents) if request.documents else "0 documents given"
        if refusal:
            raise InvalidRequestError(refusal)
        self._plane.require_leading()
        candidates = await _parse(request.documents)
        async with self._lock:
            await _judge(candidates, await self._plane.leader_state())
            state = await self._plane.leader_state()
            if state.waiting_parts:  # Left by an apply whose leader failed. Discard them.
                await self._plane.propose(clearing_part(uuid.uuid4().hex))
                state = await self._plane.leader_state()
            _check_revision(state, request.expected_revision)
            _judge_changes(candidates, state, request, self._plane.counters.dead_letters_kept())
            _check_schedules(candidates, state, self._plane)
            _hold_to_quotas(candidates, state)
            commands = _decide(candidates, state)
            _tell_before(candidates, state)
            response = wire.ApplyResponse(revision=state.revision)
            present = state.records() if request.dry_run and request.forecast else None
            if commands and not request.dry_run:
                for command in commands:
                    if isinstance(command, RouterCommand.CreatePipeline):
                        self._plane.counters.begin(command.pipeline_id)
                batch = RouterCommand.Batch(commands=tuple(commands))
                await self._record(batch)
                for candidate in candidates:
                    if isinstance(candidate.document, model.Pipeline):
                        self._plane.note_origin(candidate.document.id)
                state = await self._plane.leader_state()
                response.applied = True
                response.revision = state.revision
            _fill_phases(candidates, state)
        response.documents.extend(candidate.answer for candidate in candidates)
        if present is not None and not any(candidate.refused for candidate in candidates):
            response.forecast.CopyFrom(await self._forecaster.forecast(present, commands))
        return response

    async def _record(self, batch: Batch) -> None:
        """Propose a batch, split across as many log entries as it needs.

        If a router does not support multi-part batches, a large batch is proposed in independent
        pieces.
        """
        log = self._plane.log
        await log.check(batch)
        entries: Sequence[RouterCommand]
        entries = await asyncio.to_thread(parts_of, batch, uuid.uuid4().hex)
        try:
            await log.check(entries[0])
        except RefusedError as error:
            entries = await asyncio.to_thread(pieces_of, batch)
            _log.warning("recording an apply in %d pieces: %s", len(entries), error)
        for entry in entries:
            await self._plane.propose(entry)

    async def delete(self, request: wire.DeleteRequest) -> wire.DeleteResponse:
        """Handle a `DeleteRequest` on the leader.

        Raises:
            InvalidRequestError: Resources of this kind cannot be deleted.
        """
        namespace = request.namespace or model.DEFAULT_NAMESPACE
        if request.kind == "Namespace":
            namespace = request.name
        if request.kind not in model.KINDS:
            close = model.nearest(request.kind, model.KINDS)
            hint = f"; did you mean {close}?" if close else ""
            raise InvalidRequestError(
                f"{request.kind!r} cannot be deleted: not one of {', '.join(model.KINDS)}{hint}"
            )
        async with self._lock:
            state = await self._plane.leader_state()
            response = wire.DeleteResponse(revision=state.revision)
            command: SingleCommand
            if request.kind == "Pipeline":
                pipeline_id = f"{namespace}/{request.name}"
                pipeline = state.pipelines.get(pipeline_id)
                response.existed = pipeline is not None
                if pipeline is None or pipeline.deleting:
                    return response
                response.effects.extend(effect_messages(left_behind(state, pipeline)))
                command = RouterCommand.DeletePipeline(pipeline_id=pipeline_id)
            else:
                response.existed = (request.kind, namespace, request.name) in state.manifests
                if not response.existed:
                    return response
                response.problems.extend(_users_of(state, request.kind, namespace, request.name))
                command = RouterCommand.DeleteManifest(
                    document_kind=cast(Any, request.kind), name=request.name, namespace=namespace
                )
            if not request.dry_run:
                await self._plane.propose(command)
                response.deleted = True
                response.revision = (await self._plane.leader_state()).revision
                return response
            present = state.records()
        if request.forecast:
            response.forecast.CopyFrom(await self._forecaster.forecast(present, [command]))
        return response


def _check_revision(state: RouterState, expected: int) -> None:
    if not expected:
        return
    revisions = [record.revision for record in state.manifests.values()]
    revisions += [record.revision for record in state.pipelines.values()]
    newest = max(revisions, default=0)
    if newest > expected:
        raise ConflictError(
            f"documents were applied at revision {newest}, after the expected {expected}; review "
            "the changes and apply again"
        )


async def _parse(documents: Sequence[bytes]) -> list[_Candidate]:
    candidates: list[_Candidate] = []
    seen: dict[model.DocumentKey, int] = {}
    for place, data in enumerate(documents):
        await asyncio.sleep(0)
        candidate = _Candidate(wire.AppliedDocument())
        candidates.append(candidate)
        try:
            document = model.parse_document(data)
        except model.DocumentRefused as error:
            candidate.problems.extend(error.problems)
            continue
        candidate.document = document
        if isinstance(document, model.ServiceDocument) and document.spec.endpoint is not None:
            try:
                check_address(document.spec.endpoint)
            except ValueError as error:
                candidate.problems.append(model.Problem.error(("spec", "endpoint"), str(error)))
        candidate.problems.extend(_unseen_in_labels(document.metadata.labels))
        candidate.answer.kind = document.kind
        candidate.answer.namespace = document.namespace
        candidate.answer.name = document.name
        first = seen.setdefault(document.key, place)
        if first != place:
            candidate.problems.append(
                model.Problem.error(
                    (), f"{document.key} is given twice, first as number {first + 1}"
                )
            )
    return candidates


def _unseen_in_labels(labels: Mapping[str, str]) -> Iterator[model.Problem]:
    """Warn about control and formatting characters, which earlier releases accepted."""
    for key, value in labels.items():
        unseen = [one for one in value if category(one) in {"Cc", "Cf"} and one not in "\n\t"]
        if unseen:
            yield model.Problem.warning(
                ("metadata", "labels", key),
                f"label {key} contains the invisible character U+{ord(unseen[0]):04X}, which may "
                "change how the surrounding text is displayed; remove it unless it is intended",
            )


async def _judge(candidates: Sequence[_Candidate], state: RouterState) -> None:
    """Validate each pipeline against the rest of the request and the stored state."""
    matcher = Matcher(state)
    given = [c.document for c in candidates if isinstance(c.document, model.ServiceDocument)]
    documents = {document.key: document for document in (*matcher.documents, *given)}
    names = service_names(state, documents.values())
    for candidate in candidates:
        await asyncio.sleep(0)
        document = candidate.document
        if document is not None:
            candidate.problems.extend(model.check_configs(document))
        if not isinstance(document, model.Pipeline):
            continue
        keys = [
            model.DocumentKey(stage.kind, document.namespace, stage.service)
            for stage in document.stages
        ]
        its_own = [documents[key] for key in keys if key in documents]
        offers = matcher.offers(document, its_own)
        recorded = state.pipelines.get(document.id)
        if not _only_pauses(recorded, document):
            candidate.problems.extend(model.validate(document, offers, its_own, names))
        if recorded is not None and recorded.deleting:
            candidate.problems.append(
                model.Problem.error(
                    (), f"pipeline {document.id} is being deleted; apply it again when it is gone"
                )
            )


def _only_pauses(recorded: PipelineRecord | None, document: model.Pipeline) -> bool:
    """Return whether this is a pause, which must work while services are unavailable."""
    if recorded is None or document.enabled:
        return False
    stored = parsed_pipeline(recorded.manifest).plain()["spec"]
    return bool(document.plain()["spec"] == {**stored, "enabled": False})


def _judge_changes(
    candidates: Sequence[_Candidate],
    state: RouterState,
    request: wire.ApplyRequest,
    dead_letters: Mapping[str, int],
) -> None:
    """Report the data that each pipeline would lose, and reject unconfirmed losses."""
    matcher, duplicates = cache(lambda: Matcher(state)), DuplicatePipelines(state)
    given = {
        c.document.key: c.document
        for c in candidates
        if isinstance(c.document, model.ServiceDocument)
    }
    for candidate in candidates:
        document = candidate.document
        if not isinstance(document, model.Pipeline):
            continue
        if candidate.refused and model.errors_of(check_meaning(document)):
            continue  # Its stages cannot be matched with the stored ones.
        recorded = state.pipelines.get(document.id)
        needs_upgrade = _has_renames(document)
        incompatible = _incompatible(request, document)
        if recorded is None:
            candidate.answer.effects.extend(effect_messages(duplicates.effects(document)))
        elif recorded.deleting or (
            # A repeated request changes no document, and so resets nothing a second time.
            recorded.digest == document.digest
            and not (incompatible and any(_decide_other(one, state)[2] for one in given.values()))
        ):
            continue
        else:
            is_restore = _is_set_back(request, recorded, document) and not document.enabled
            change = PipelineChange(
                state,
                matcher(),
                recorded,
                document,
                restored=request.renames if is_restore else None,
                dead_letters=dead_letters.get(document.id, 0),
                incompatible=incompatible,
            )
            candidate.answer.effects.extend(effect_messages(change.effects))
            candidate.problems.extend(change.problems())
            candidate.problems.extend(change.lost_order(given))
            candidate.problems.extend(check_new_policies(state, recorded, document))
            candidate.problems.extend(_unconfirmed(change, document, request.allow_reset))
            if not _is_set_back(request, recorded, document) and (
                why := changed_ways.reason_against(state, recorded, document, change.renames)
            ):
                candidate.problems.append(model.Problem.error(("spec",), why))
            candidate.preceding = change.commands()
            needs_upgrade = bool(change.renames or incompatible) or (
                needs_upgrade and not _has_renames(change.before)
            )
        if needs_upgrade and (why := outdated_sidecars(state, document.namespace)):
            candidate.problems.append(model.Problem.error(("spec",), why))


def _incompatible(request: wire.ApplyRequest, document: model.Pipeline) -> dict[str, str]:
    """Return a pipeline's entries of `incompatible_state`, by stage."""
    prefix, entries = f"{document.id}/", request.incompatible_state.items()
    return {key.removeprefix(prefix): why for key, why in entries if key.startswith(prefix)}


def _check_schedules(
    candidates: Sequence[_Candidate], state: RouterState, plane: ControlPlane
) -> None:
    """Check new and changed schedules only, so that a withdrawn location cannot prevent a pause."""
    for candidate in candidates:
        document = candidate.document
        if isinstance(document, model.Pipeline) and (policy := document.spec.checkpoints):
            recorded = state.pipelines.get(document.id)
            if recorded is None or parsed_pipeline(recorded.manifest).spec.checkpoints != policy:
                routers = len(plane.node.members)
                candidate.problems.extend(plane.checkpoints.locations.problems(document, routers))


def _has_renames(document: model.Pipeline) -> bool:
    return any(stage.renamed_from for stage in document.stages)


def _unconfirmed(
    change: PipelineChange, document: model.Pipeline, allowed: Sequence[str]
) -> Iterator[model.Problem]:
    for effect in change.effects:
        if effect.remedy and "*" not in allowed and f"{document.id}/{effect.stage}" not in allowed:
            text = f"{effect.message}. {effect.remedy}; otherwise confirm the reset"
            yield model.Problem.error(change.path_of(effect), text)


def _is_set_back(
    request: wire.ApplyRequest, recorded: PipelineRecord, document: model.Pipeline
) -> bool:
    """Return whether the caller guarantees that no in-flight record is redelivered."""
    stays_stopped = recorded.phase is PipelinePhase.STOPPED and not document.spec.enabled
    return request.nothing_under_way and (request.dry_run or stays_stopped)


def _hold_to_quotas(candidates: Sequence[_Candidate], state: RouterState) -> None:
    """Reject documents that exceed a quota, including a quota in the same request."""
    quotas = Quotas(state)
    for candidate in candidates:
        if isinstance(candidate.document, model.NamespaceDocument) and not candidate.refused:
            quotas.replace(candidate.document.name, candidate.document.spec.quota)
    if not quotas:
        return
    for candidate in candidates:
        document = candidate.document
        if document is None or candidate.refused or document.kind == "Namespace":
            continue
        more = {"documents": len(document.canonical())}
        if isinstance(document, model.Pipeline):
            pipeline = state.pipelines.get(document.id)
            more["pipelines"] = int(pipeline is None)
            more["documents"] -= len(pipeline.manifest) if pipeline is not None else 0
        else:
            manifest = state.manifests.get((document.kind, document.namespace, document.name))
            more["documents"] -= len(manifest.document) if manifest is not None else 0
        if problem := quotas.take(document.namespace, more):
            candidate.problems.append(model.Problem.error((), problem))


def _decide(candidates: Sequence[_Candidate], state: RouterState) -> list[SingleCommand]:
    """Set each document's outcome, and return the commands unless any was rejected."""
    refused = any(candidate.refused for candidate in candidates)
    commands: list[SingleCommand] = []
    for candidate in candidates:
        answer, document = candidate.answer, candidate.document
        title = str(document.key) if document is not None else ""
        answer.problems.extend(problem_message(problem, title) for problem in candidate.problems)
        if document is None or candidate.refused:
            answer.outcome = wire.APPLY_OUTCOME_REFUSED
            continue
        answer.outcome, answer.version, command = (
            _decide_pipeline(document, state)
            if isinstance(document, model.Pipeline)
            else _decide_other(document, state)
        )
        commands += candidate.preceding
        if command is not None:
            commands.append(command)
            if refused:
                answer.outcome = wire.APPLY_OUTCOME_SKIPPED
    return [] if refused else commands


_Decision = tuple[wire.ApplyOutcome.ValueType, int, SingleCommand | None]


def _decide_pipeline(document: model.Pipeline, state: RouterState) -> _Decision:
    recorded = state.pipelines.get(document.id)
    if recorded is None:
        create = RouterCommand.CreatePipeline(
            pipeline_id=document.id,
            manifest=document.canonical(),
            digest=document.digest,
            enabled=document.enabled,
        )
        return wire.APPLY_OUTCOME_CREATED, 1, create
    if recorded.digest == document.digest and recorded.enabled == document.enabled:
        return wire.APPLY_OUTCOME_UNCHANGED, recorded.version, None
    update = RouterCommand.UpdatePipeline(
        pipeline_id=document.id,
        manifest=document.canonical(),
        digest=document.digest,
        enabled=document.enabled,
        expected_version=recorded.version,
    )
    changed = recorded.digest != document.digest
    return wire.APPLY_OUTCOME_UPDATED, recorded.version + changed, update


def _decide_other(
    document: model.ServiceDocument | model.NamespaceDocument, state: RouterState
) -> _Decision:
    recorded = state.manifests.get((document.kind, document.namespace, document.name))
    if recorded is not None and recorded.digest == document.digest:
        return wire.APPLY_OUTCOME_UNCHANGED, recorded.version, None
    put = RouterCommand.PutManifest(
        document_kind=document.kind,
        name=document.name,
        document=document.canonical(),
        digest=document.digest,
        namespace=document.namespace,
    )
    if recorded is None:
        return wire.APPLY_OUTCOME_CREATED, 1, put
    return wire.APPLY_OUTCOME_UPDATED, recorded.version + 1, put


def _tell_before(candidates: Sequence[_Candidate], state: RouterState) -> None:
    """Add the previous versions of updated documents to the response, up to a size limit."""
    room = BEFORE_BYTES_MAX
    for candidate in candidates:
        document = candidate.document
        if document is None or candidate.answer.outcome != wire.APPLY_OUTCOME_UPDATED:
            continue
        if isinstance(document, model.Pipeline):
            before = state.pipelines[document.id].manifest
        else:
            before = state.manifests[document.kind, document.namespace, document.name].document
        room -= len(before)
        if room < 0:
            return
        candidate.answer.before = before


def _fill_phases(candidates: Sequence[_Candidate], state: RouterState) -> None:
    """Add each pipeline's current or initial phase, and its reason, to the response."""
    for candidate in candidates:
        document, answer = candidate.document, candidate.answer
        if not isinstance(document, model.Pipeline) or candidate.refused:
            continue
        recorded = state.pipelines.get(document.id)
        answer.phase = (PipelinePhase.PENDING if recorded is None else recorded.phase).value
        answer.reason = "" if recorded is None else recorded.reason
        if answer.phase == PipelinePhase.PENDING.value and not answer.reason:
            warnings = [p.message for p in answer.problems if p.severity == SEVERITY_WARNING]
            answer.reason = "; ".join(warnings)[:1024]


def _users_of(state: RouterState, kind: str, namespace: str, name: str) -> list[Problem]:
    """Return a warning for each pipeline that refers to a service document."""
    found, then = [], "will continue with the service's own description"
    if kind != "Namespace" and (
        (document := applied_document(state.manifests, namespace, model.ServiceKind(kind), name))
        and document.spec.connector
    ):
        then = "will wait, because only this document names its connector"
    for record in state.pipelines.values():
        if not record.pipeline_id.startswith(f"{namespace}/"):
            continue
        pipeline = model.Pipeline.parse(record.manifest)
        if any(stage.kind.value == kind and stage.service == name for stage in pipeline.stages):
            problem = model.Problem.warning(
                (), f"pipeline {record.pipeline_id} refers to it and {then}"
            )
            found.append(problem_message(problem, f"{kind} {namespace}/{name}"))
    return found
