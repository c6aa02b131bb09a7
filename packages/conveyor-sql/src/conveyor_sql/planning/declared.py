"""Plans a query with a stage's options, each of which is given once or for each stream."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TypeVar

from conveyor_sdk.errors import DefinitionError
from conveyor_sql.plan import Input, Plan
from conveyor_sql.planning.planner import plan_query

T = TypeVar("T")


def stage_plan(
    query: str, references: Collection[str], time: str | Mapping[str, str] | None, time_zone: str
) -> tuple[Plan, dict[str, str]]:
    """Return the plan, and the declared event-time column of each stream."""
    plan = plan_query(query, references=references, event_times=time, time_zone=time_zone)
    names = [node.stream for node in plan.nodes if isinstance(node, Input)]
    return plan, by_stream("the event time", time, names)


def by_stream(what: str, option: T | Mapping[str, T] | None, names: Sequence[str]) -> dict[str, T]:
    """Return an option for each of the lower-case streams, or raise if it names another."""
    if not isinstance(option, Mapping):
        return {} if option is None else dict.fromkeys(names, option)
    for stream in option:
        if stream.lower() not in names:
            raise DefinitionError(
                f"{what} is declared for {stream}, but the query reads only {', '.join(names)}"
            )
    return {stream.lower(): value for stream, value in option.items()}
