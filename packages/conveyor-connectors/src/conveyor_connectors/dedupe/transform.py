"""The `dedupe` transform."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from pydantic import BeforeValidator, Field

from conveyor_connectors.connector import Connector, ConnectorType
from conveyor_connectors.fields import DurationMs, Mark, listed
from conveyor_connectors.stage import Stage
from conveyor_sdk import Transform


class Dedupe(Connector):
    """Passes the first row with each key, and drops later ones within a span of event time.

    It needs sources with stable offsets. Otherwise a record that is read again after a crash would
    count as a duplicate, although it may never have been written. After webhooks and queries, use a
    SQL sink's `mode: ignore` instead.

    Its output is a table, which keeps event times in a column. Unless `eventTime` or the input
    names that column, the rows gain the field `event_time`.
    """

    connector_type = ConnectorType("dedupe", "transform", ("pyarrow",), extra="map")
    guarantee = "exactly once; needs a source with stable offsets"
    example = "key: [order_id]\nwithin: 24h"

    key: Annotated[
        tuple[str, ...],
        Field(min_length=1),
        BeforeValidator(listed, json_schema_input_type=str | list[str]),
    ]
    """The fields that identify a row. A row with a null in one of them always passes."""
    within_ms: DurationMs
    """A row is a duplicate if its event time is at most this far from that of the first."""
    event_time: str | None = None
    """The field with the event time. Defaults to the record's event time."""
    lateness_ms: Annotated[DurationMs | None, Mark.ADVANCED] = None
    """A row that is further behind the watermark than `within` plus this is a dead letter."""

    def build(self, stage: Stage) -> Transform:
        """Return the transform."""
        from conveyor_sdk.handlers.transactional import default_database as state  # noqa: PLC0415
        from conveyor_sdk.tables import deduplicate  # noqa: PLC0415

        database = state.default_database(stage.storage, {state.VARIABLE: stage.state})
        stage.resources.callback(database.close)
        service = deduplicate(
            stage.service,
            by=self.key,
            within=timedelta(milliseconds=self.within_ms),
            time=self.event_time,
            lateness=None if self.lateness_ms is None else timedelta(milliseconds=self.lateness_ms),
            database=database,
        )
        service.needs_stable_offsets = True
        return service
