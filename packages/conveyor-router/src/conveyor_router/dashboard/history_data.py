"""Builds the data of a pipeline's charts and of its manifest page."""

from __future__ import annotations

import difflib
import math
from collections.abc import Sequence

import yaml

from conveyor_grpc.errors import InvalidRequestError, NotFoundError
from conveyor_operations.overview.figures import Data
from conveyor_router.history.manifests import Version
from conveyor_router.history.series import COLUMNS
from conveyor_router.history.store import PIPELINES_MAX, HistoryStore, PipelineHistory


def history_of(store: HistoryStore, pipeline: str) -> PipelineHistory:
    """Return a pipeline's history.

    Raises:
        NotFoundError: This router has none.
    """
    if found := store.pipelines.get(pipeline):
        return found
    is_full = len(store.pipelines) >= PIPELINES_MAX
    why = f": history is limited to {PIPELINES_MAX} pipelines" if is_full else " yet"
    raise NotFoundError(f"this router has no history of {pipeline}{why}")


def charts(store: HistoryStore, pipeline: str, period: str, now_ms: int) -> Data:
    """Return the columns and events of the last hour or day. Times are Unix time in seconds.

    Unknown values are NaN, which orjson writes as `null`.

    Raises:
        InvalidRequestError: The period is unknown.
        NotFoundError: This router has no history of the pipeline.
    """
    history = history_of(store, pipeline)
    series = {"hour": history.hour, "day": history.day}.get(period)
    if series is None:
        raise InvalidRequestError("the period must be hour or day")
    steps = series.steps(now_ms, history.created_ms)
    since_ms = max(steps.start * series.step_ms, history.created_ms)
    known = {point.step: point.values for point in series.points(steps)}
    marks = [
        (one.applied_ms, "deploy", f"Version {one.version} deployed")
        for one in history.versions
        if one.applied_ms >= since_ms
    ]
    for failovers in (store.elections, history.outages):
        marks += [(one.at_ms, "failover", one.text) for one in failovers.since(since_ms)]
    return {
        "since": since_ms / 1000,
        "now": now_ms / 1000,
        "step": series.step_ms // 1000,
        # A point is at the end of its step, so that an effect never precedes its deploy.
        "times": [min((step + 1) * series.step_ms, now_ms) // 1000 for step in steps],
        "columns": {
            name: [round(known[step][place], 4) if step in known else math.nan for step in steps]
            for place, name in enumerate(COLUMNS)
        },
        "marks": [
            {"at": at / 1000, "kind": kind, "text": text} for at, kind, text in sorted(marks)
        ],
    }


def manifest(versions: Sequence[Version], wanted: int) -> Data:
    """Return a version as YAML, and its differences from the previous one. 0 means the newest.

    Raises:
        NotFoundError: The version is not among `versions`.
    """
    places = [place for place, one in enumerate(versions) if wanted in {0, one.version}]
    if not places:
        raise NotFoundError(f"version {wanted} of the manifest is no longer kept")
    shown = versions[places[-1]]
    previous = versions[places[-1] - 1] if places[-1] else None
    text = _yaml(shown)
    before = text if previous is None else _yaml(previous)
    changes = difflib.unified_diff(before.splitlines(), text.splitlines(), n=5, lineterm="")
    return {
        "versions": [{"version": one.version, "at": one.applied_ms / 1000} for one in versions],
        "version": shown.version,
        "previous": previous and previous.version,
        "text": text,
        "changes": list(changes)[2:],  # Without the file names.
    }


def _yaml(version: Version) -> str:
    return yaml.safe_dump(version.plain(), sort_keys=False, allow_unicode=True, width=100)
