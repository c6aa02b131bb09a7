"""The `map` transform."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from conveyor_connectors.connector import Connector, ConnectorType
from conveyor_connectors.map.records import RecordMapper
from conveyor_connectors.map.steps import Step, work_on_tables
from conveyor_connectors.stage import Stage
from conveyor_sdk import Record, Transform, transform


class Map(Connector):
    """Filters, reshapes, converts and masks records with a list of steps.

    A record for which a step fails becomes a dead letter. Tables stay tables, unless a step is
    `parse`, `unnest`, `validate` or `headers`, names a path with a dot, reads `record.*`, or
    changes or removes the field of an earlier `key` or `eventTime` step.
    """

    connector_type = ConnectorType(
        "map", "transform", ("cel_expr_python", "jsonschema_rs", "pyarrow", "re2"), extra="map"
    )
    guarantee = "exactly once"
    example = """\
steps:
  - cast: {quantity: integer, price: "decimal(10,2)"}
  - filter: "cel: value.quantity > 0"
  - set: {country: "cel: value.country.upperAscii()"}
  - mask: {fields: [card], keepLast: 4}"""

    steps: Annotated[tuple[Step, ...], Field(min_length=1)]
    """The operations, in order."""

    def build(self, stage: Stage) -> Transform:
        """Return the transform."""
        mapper = RecordMapper(self.steps)

        @transform(name=stage.service)
        def on_record(record: Record[bytes]) -> Iterator[Record[bytes]]:
            yield from mapper.apply(record)

        if not work_on_tables(self.steps):
            return on_record
        from conveyor_connectors.map.tables import TableMapper  # noqa: PLC0415
        from conveyor_sdk.handlers.tabular.either import EitherTransform  # noqa: PLC0415

        return EitherTransform(on_record, TableMapper(self.steps, stage.service).apply)
