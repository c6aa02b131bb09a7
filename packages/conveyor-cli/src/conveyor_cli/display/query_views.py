"""Show what SQL stages store, and when they emit."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from conveyor_cli.errors import shown
from conveyor_operations.pipelines.queries import StageQuery, can_plan, queries_of
from conveyor_registry.model import AnyDocument, Pipeline


def queries_data(document: AnyDocument, documents: Sequence[AnyDocument]) -> list[dict[str, Any]]:
    """Describe the SQL stages of a valid document, for JSON and YAML output."""
    queries = queries_of(document, documents) if isinstance(document, Pipeline) else {}
    return [{"stage": stage, **query_data(one)} for stage, one in queries.items() if can_plan()]


def query_data(query: StageQuery) -> dict[str, Any]:
    """Describe one query."""
    from conveyor_sql.description import describe, inputs  # noqa: PLC0415 - needs DuckDB

    plan = query.plan()
    return {
        "inputs": [{"name": one.stream, "event_time": one.event_time} for one in inputs(plan)],
        "steps": [step._asdict() for step in describe(plan)],
        "upsert_key": None if plan.upsert_key is None else list(plan.upsert_key),
    }


def query_lines(data: dict[str, Any]) -> Iterator[str]:
    """Yield the result of `query_data` as indented lines."""
    if times := [f"{o['name']}.{o['event_time']}" for o in data["inputs"] if o["event_time"]]:
        yield shown(f"  event time: {', '.join(times)}")
    for step in data["steps"]:
        yield shown(f"  state: {step['state']}")
        yield f"  emits: {step['emits']}"
