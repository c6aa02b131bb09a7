"""Converts Kubernetes objects to pipeline documents, and pipelines to object statuses."""

from __future__ import annotations

import copy
import json
from collections.abc import Collection, Iterable
from typing import Any

from conveyor_grpc.wire import admin_pb2, errors_pb2
from conveyor_registry.model import Pipeline, parse_path
from conveyor_registry.model.document import API_VERSION
from conveyor_registry.model.pipeline import as_written
from conveyor_registry.model.problem import Problem, render_path
from conveyor_registry.model.short_pause import seconds_of

Object = dict[str, Any]
Status = dict[str, Any]

MARK = ("app.kubernetes.io/managed-by", "conveyor-kubernetes")
"""The label that marks a pipeline as managed by this controller."""
FOREIGN = (
    "a pipeline with this name already exists and is not managed by the controller; rename this "
    "object, or let the controller adopt the pipeline by running `conveyor apply` on it with the "
    f"label {MARK[0]}: {MARK[1]}"
)
ALLOW_RESET = "conveyor.dev/allow-reset"
"""The annotation that lists the stages whose data may be discarded, as comma-separated IDs."""
REASON_CHARACTERS_MAX = 2_000


def document_of(written: Object) -> Pipeline:
    """Return the pipeline document for an object. `${NAME}` is not expanded.

    Raises:
        DocumentRefused: The object is invalid. The exception lists every problem.
    """
    meta = written["metadata"]
    known_by = {"name": meta["name"], "namespace": meta["namespace"], "labels": dict([MARK])}
    return Pipeline.of(
        {
            "apiVersion": API_VERSION,
            "kind": "Pipeline",
            "metadata": known_by,
            "spec": _with_texts(written.get("spec")),
        }
    )


def allowed_resets(written: Object) -> tuple[str, ...]:
    """Return the stages whose reset an object confirms, in the format of `allow_reset`.

    The annotation names individual stages, so a leftover one cannot authorize other data loss.
    """
    meta = written["metadata"]
    stages = (meta.get("annotations") or {}).get(ALLOW_RESET, "").replace(",", " ").split()
    return tuple(f"{meta['namespace']}/{meta['name']}/{stage}" for stage in stages)


def how_to_confirm(answer: admin_pb2.AppliedDocument, allowed: Collection[str]) -> str:
    """Return a prefix for the rejection reason that says how to confirm a reset, or ""."""
    stages = dict.fromkeys(one.stage for one in answer.effects if one.needs_confirmation)
    if all(f"{answer.namespace}/{answer.name}/{stage}" in allowed for stage in stages):
        return ""
    return f"to confirm a reset, annotate the object with {ALLOW_RESET}={','.join(stages)}; "


def _with_texts(spec: Any) -> Any:
    """Return a copy of a spec with `config` numbers and booleans as strings, as in manifests."""
    spec = copy.deepcopy(spec)
    for stage in (spec or {}).get("stages") or ():
        if stage.get("config"):
            stage["config"] = _texts(stage["config"])
        if (stage.get("shadow") or {}).get("config"):
            stage["shadow"]["config"] = _texts(stage["shadow"]["config"])
        if stage.get("match"):
            stage["match"] = _texts(stage["match"])
    return spec


def _texts(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_texts(item) for item in value]
    return json.dumps(value) if isinstance(value, bool | int | float) else value


def is_ours(resource: admin_pb2.Resource) -> bool:
    """Return whether a pipeline is managed by this controller."""
    return _labels(resource).get(MARK[0]) == MARK[1]


def is_briefly_paused(resource: admin_pb2.Resource) -> bool:
    """Return whether a pipeline is in a pause that ends automatically, as for a checkpoint."""
    return not resource.pipeline.enabled and seconds_of(_labels(resource)) is not None


def _labels(resource: admin_pb2.Resource) -> dict[str, str]:
    return dict(json.loads(resource.document or b"{}").get("metadata", {}).get("labels", {}))


def status_of(resource: admin_pb2.Resource | None, written: Object, hindrance: str = "") -> Status:
    """Return the desired status of an object.

    Args:
        resource: The routers' pipeline with the object's name, if any.
        written: The object.
        hindrance: Why the object's spec was not applied.
    """
    status: Status = {"observedGeneration": written["metadata"].get("generation", 0)}
    if resource is None:
        return {**status, "phase": "Refused", "reason": hindrance}
    summary = resource.pipeline
    reason = summary.reason or ("" if summary.enabled else "disabled")
    if hindrance:
        reason = (
            f"the change was rejected, so version {resource.version} stays in effect: {hindrance}"
        )
    return {
        **status,
        "phase": summary.phase,
        "version": resource.version,
        "since": summary.changed_at.ToJsonString(),
        "reason": reason,
    }


def told(problems: Iterable[Problem], written: Object) -> str:
    """Format an object's problems as `conveyor apply` does."""
    lines = []
    for problem in problems:
        where = render_path(as_written(problem.path, written.get("spec")))
        lines.append(f"{where}: {problem.text}" if where else problem.text)
    return "; ".join(dict.fromkeys(lines))[:REASON_CHARACTERS_MAX]


def errors_in(answer: admin_pb2.AppliedDocument) -> list[Problem]:
    """Return the errors for which the routers rejected a document."""
    return [
        Problem.error(parse_path(one.path), one.message, one.nearest or None)
        for one in answer.problems
        if one.severity == errors_pb2.SEVERITY_ERROR
    ]
