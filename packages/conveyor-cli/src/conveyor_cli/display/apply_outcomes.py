"""Render the result of an apply: problems with their file positions, and changed keys."""

from collections.abc import Iterator, Sequence
from typing import Any

import click

from conveyor_cli.display.data_effects import effect_data, effect_lines
from conveyor_cli.errors import shown
from conveyor_config import Manifest, Manifests
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.errors_pb2 import SEVERITY_ERROR
from conveyor_operations.pipelines.rejections import outcome_word
from conveyor_registry.model import (
    AnyDocument,
    Change,
    DocumentRefused,
    changes,
    parse_document,
    parse_path,
)

CHANGES_MAX = 50

_COLOURS = {"created": "green", "updated": "yellow", "refused": "red"}


def document_before(answer: wire.AppliedDocument) -> AnyDocument | None:
    """Return the document before the update, or None if it is absent or unreadable."""
    try:
        return parse_document(answer.before) if answer.before else None
    except DocumentRefused:
        return None


def problem_lines(manifests: Manifests, response: wire.ApplyResponse) -> Iterator[str]:
    """Yield the problems that the cluster found, except warnings that the loader printed."""
    said = {(warning.place, warning.problem.message) for warning in manifests.warnings}
    for manifest, answer in zip(manifests, response.documents, strict=True):
        for problem in answer.problems:
            place = manifest.place_of(parse_path(problem.path))
            if (place, problem.message) in said:
                continue
            is_error = problem.severity == SEVERITY_ERROR
            severity = "error" if is_error else "warning"
            meant = f" (did you mean {problem.nearest!r}?)" if problem.nearest else ""
            path = f"{problem.path}: " if problem.path else ""
            text = f"{place}: {severity}: {path}{problem.message}{meant}"
            yield click.style(shown(text), fg="red" if is_error else "yellow")


def outcome_lines(
    manifests: Manifests,
    before: Sequence[AnyDocument | None],
    response: wire.ApplyResponse,
    *,
    dry_run: bool = False,
) -> Iterator[str]:
    """Yield the outcome for each document, followed by its changed keys."""
    for manifest, old, answer in zip(manifests, before, response.documents, strict=True):
        outcome = outcome_word(answer)
        label = "rejected" if outcome == "refused" else outcome  # JSON keeps the released value.
        word = click.style(label, fg=_COLOURS.get(outcome), dim=outcome not in _COLOURS)
        version = f" (version {answer.version})" if answer.version else ""
        note = " (dry run)" if dry_run else ""
        yield f"{manifest.document.key} {word}{version}{_phase(answer)}{note}"
        if answer.outcome == wire.APPLY_OUTCOME_UPDATED:
            yield from change_lines(old, manifest.document)
        # The problems of a rejected document already name its effects.
        if answer.outcome != wire.APPLY_OUTCOME_REFUSED:
            yield from effect_lines(answer.effects)


def change_lines(old: AnyDocument | None, new: AnyDocument) -> Iterator[str]:
    """Yield one line for each changed key, or nothing if the old document is unknown."""
    found = changes(old, new) if old is not None else []
    for change in found[:CHANGES_MAX]:
        yield f"  {_change_line(change)}"
    if len(found) > CHANGES_MAX:
        yield f"  … and {len(found) - CHANGES_MAX} more"


def document_data(
    manifest: Manifest, old: AnyDocument | None, answer: wire.AppliedDocument
) -> dict[str, Any]:
    """Return one document's result for JSON and YAML output."""
    document = manifest.document
    updated = old is not None and answer.outcome == wire.APPLY_OUTCOME_UPDATED
    return {
        "kind": document.kind,
        "namespace": document.namespace,
        "name": document.name,
        "place": manifest.place_of(),
        "outcome": outcome_word(answer),
        "version": answer.version,
        "phase": answer.phase,
        "reason": answer.reason,
        "changes": [change._asdict() for change in changes(old, document)] if updated else [],
        "effects": effect_data(answer.effects),
        "problems": [
            {
                "severity": "error" if problem.severity == SEVERITY_ERROR else "warning",
                "place": manifest.place_of(parse_path(problem.path)),
                "path": problem.path,
                "message": problem.message,
                "nearest": problem.nearest or None,
            }
            for problem in answer.problems
        ],
    }


def _phase(answer: wire.AppliedDocument) -> str:
    if not answer.phase or answer.outcome == wire.APPLY_OUTCOME_REFUSED:
        return ""
    waits = answer.phase == "Pending" and answer.reason and not answer.problems
    return f", {answer.phase}" + (f": {shown(answer.reason)}" if waits else "")


def _change_line(change: Change) -> str:
    if change.before is None:
        return click.style(f"+ {change.path}: {_value(change.after)}", fg="green")
    if change.after is None:
        return click.style(f"- {change.path}: {_value(change.before)}", fg="red")
    return click.style(
        f"~ {change.path}: {_value(change.before)} -> {_value(change.after)}", fg="yellow"
    )


def _value(value: Any) -> str:
    if isinstance(value, dict):
        inner = ", ".join(f"{key}: {_value(item)}" for key, item in value.items())
        return f"{{{inner}}}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(_value(item) for item in value)}]"
    if isinstance(value, bool):
        return str(value).lower()
    return shown(str(value))
