"""Between an object in Kubernetes and a document of the routers, both ways."""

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
"""The label by which the routers' documents show where they are written."""
FOREIGN = (
    "a pipeline of this name was applied by hand, and stays as it is; rename this object, or hand"
    f" the pipeline over: `conveyor apply` it with the label {MARK[0]}: {MARK[1]}"
)
ALLOW_RESET = "conveyor.dev/allow-reset"
"""The annotation with the IDs of the stages, separated by commas, that may lose their data."""
REASON_CHARACTERS_MAX = 2_000


def document_of(written: Object) -> Pipeline:
    """Return the document that an object asks for.

    Values are taken as they are: there is no environment that `${NAME}` could come from.

    Raises:
        DocumentRefused: with every problem found.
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
    """Return the stages whose reset an object confirms, as the routers take them.

    The annotation names stages, so that one left in place does not allow other losses later.
    """
    meta = written["metadata"]
    stages = (meta.get("annotations") or {}).get(ALLOW_RESET, "").replace(",", " ").split()
    return tuple(f"{meta['namespace']}/{meta['name']}/{stage}" for stage in stages)


def how_to_confirm(answer: admin_pb2.AppliedDocument, allowed: Collection[str]) -> str:
    """Return what begins the reason of a rejection that needs a confirmation; else nothing."""
    stages = dict.fromkeys(one.stage for one in answer.effects if one.needs_confirmation)
    if all(f"{answer.namespace}/{answer.name}/{stage}" in allowed for stage in stages):
        return ""
    return f"to confirm a reset, annotate the object with {ALLOW_RESET}={','.join(stages)}; "


def _with_texts(spec: Any) -> Any:
    """Return a spec in whose `config` numbers and flags are texts, as they are in a manifest."""
    spec = copy.deepcopy(spec)
    for stage in (spec or {}).get("stages") or ():
        config = stage.get("config") or {}
        for key, value in config.items():
            if isinstance(value, bool | int | float):
                config[key] = json.dumps(value)
    return spec


def is_ours(resource: admin_pb2.Resource) -> bool:
    """Tell whether a document of the routers was written from an object."""
    return _labels(resource).get(MARK[0]) == MARK[1]


def rests_briefly(resource: admin_pb2.Resource) -> bool:
    """Tell whether a pipeline is in a pause that ends by itself, as for a checkpoint."""
    return not resource.pipeline.enabled and seconds_of(_labels(resource)) is not None


def _labels(resource: admin_pb2.Resource) -> dict[str, str]:
    return dict(json.loads(resource.document or b"{}").get("metadata", {}).get("labels", {}))


def status_of(resource: admin_pb2.Resource | None, written: Object, hindrance: str = "") -> Status:
    """Return what an object's status should be.

    Args:
        resource: what the routers have under the object's name.
        written: the object.
        hindrance: why that is not what the object says.
    """
    status: Status = {"observedGeneration": written["metadata"].get("generation", 0)}
    if resource is None:
        return {**status, "phase": "Refused", "reason": hindrance}
    summary = resource.pipeline
    reason = summary.reason or ("" if summary.enabled else "disabled")
    if hindrance:
        reason = f"version {resource.version} goes on, because the change is refused: {hindrance}"
    return {
        **status,
        "phase": summary.phase,
        "version": resource.version,
        "since": summary.changed_at.ToJsonString(),
        "reason": reason,
    }


def told(problems: Iterable[Problem], written: Object) -> str:
    """Return what is wrong with an object, in the words of `conveyor apply`."""
    lines = []
    for problem in problems:
        where = render_path(as_written(problem.path, written.get("spec")))
        lines.append(f"{where}: {problem.text}" if where else problem.text)
    return "; ".join(dict.fromkeys(lines))[:REASON_CHARACTERS_MAX]


def errors_in(answer: admin_pb2.AppliedDocument) -> list[Problem]:
    """Return why the routers refuse a document."""
    return [
        Problem.error(parse_path(one.path), one.message, one.nearest or None)
        for one in answer.problems
        if one.severity == errors_pb2.SEVERITY_ERROR
    ]
