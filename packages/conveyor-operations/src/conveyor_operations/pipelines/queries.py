"""Find the SQL stages of pipelines, and the changes that their state cannot survive.

The routers do not plan queries, so the client compares the two versions and reports the result with
its apply. If it cannot, the stage itself stops rather than use state that does not fit.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING, NamedTuple

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError
from conveyor_registry.core.stage_storage import pending_renames, predecessors
from conveyor_registry.model import (
    AnyDocument,
    DocumentRefused,
    Pipeline,
    ServiceDocument,
    connector_of,
    parse_document,
)
from conveyor_registry.model.nested_config import unflatten
from conveyor_registry.model.secret_references import Reference, split
from conveyor_sdk.errors import DefinitionError

if TYPE_CHECKING:
    from conveyor_sql.plan import Plan


class StageQuery(NamedTuple):
    """The settings of a SQL stage on which its plan depends."""

    query: str
    references: tuple[str, ...] = ()
    event_time: str | Mapping[str, str] | None = None
    time_zone: str = "UTC"

    def plan(self) -> Plan:
        """Plan the query as the stage does.

        Raises:
            DefinitionError: The query cannot run on a stream.
        """
        from conveyor_sql.planning.declared import stage_plan  # noqa: PLC0415

        return stage_plan(self.query, self.references, self.event_time, self.time_zone)[0]

    def signature(self) -> str:
        """Return what the stage stores with its state."""
        from conveyor_sql.description import signature  # noqa: PLC0415

        return signature(self.plan(), references=self.references, time_zone=self.time_zone)


def can_plan() -> bool:
    """Return whether the `sql` extra is installed."""
    return all(map(find_spec, ("duckdb", "pyarrow", "numpy")))


def query_in(config: Mapping[str, str]) -> StageQuery | None:
    """Read the flattened config of a SQL stage. Return None if the plan depends on a secret."""
    parts = {key: split(text) for key, text in config.items()}
    for key, its_parts in parts.items():
        is_planned = key.lstrip("/").partition("/")[0] in ("query", "eventTime", "timeZone")
        if is_planned and any(isinstance(part, Reference) for part in its_parts):
            return None
    flat = {key: "".join(map(str, its_parts)) for key, its_parts in parts.items()}
    nested = unflatten(flat)
    time = nested.get("eventTime")
    return StageQuery(
        flat.get("query", ""),
        tuple(map(str, nested.get("tables", ()))),
        {stream: str(one) for stream, one in time.items()}
        if isinstance(time, dict)
        else flat.get("eventTime"),
        flat.get("timeZone", "UTC"),
    )


def queries_of(pipeline: Pipeline, documents: Iterable[AnyDocument]) -> dict[str, StageQuery]:
    """Return the query of each SQL stage. The last service document of a name applies."""
    transforms = {
        one.name: one
        for one in documents
        if isinstance(one, ServiceDocument)
        and (one.kind, one.namespace) == ("Transform", pipeline.namespace)
    }
    return {
        stage.id: query
        for stage in pipeline.stages
        if stage.transform
        and (connector := connector_of(pipeline.id, stage, transforms.get(stage.service)))
        and connector.name == "sql"
        and (query := query_in(connector.config))
    }


async def incompatible_state(
    client: RouterAdminClient, documents: Sequence[AnyDocument]
) -> dict[str, str]:
    """Return the argument of that name for an apply of these documents."""
    found = {}
    for after in documents:
        if not (isinstance(after, Pipeline) and queries_of(after, documents) and can_plan()):
            continue
        try:
            stored = await client.get("Pipeline", after.name, namespace=after.namespace)
            before = Pipeline.parse(stored.document)
            listed = await client.list("Transform", namespace=after.namespace)
            services = [parse_document(one.document) for one in listed.resources if one.document]
        except (NotFoundError, DocumentRefused):
            continue
        old, new = queries_of(before, services), queries_of(after, [*services, *documents])
        for new_id, old_id in predecessors(before, after, pending_renames(before, after)).items():
            if why := _misfit(old.get(old_id), new.get(new_id)):
                found[f"{after.id}/{old_id}"] = why
    return found


def _misfit(old: StageQuery | None, new: StageQuery | None) -> str:
    if old and new and old != new:
        from conveyor_sql.description import misfit  # noqa: PLC0415

        with suppress(DefinitionError):  # A query that cannot be planned never touches the state.
            return misfit(old.signature(), new.signature())
    return ""
