"""The `files` sink."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.files.settings import SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink


class FilesSink(SinkSettings, Connector):
    """Writes Parquet, CSV or JSON lines files to a directory or to S3.

    Records are committed in small pieces below `_conveyor`, and become visible when those are
    rolled into a complete file: by size, by age, at the end of a bounded input, and when the stage
    stops. Readers never see a partial file or a duplicate. Later files may have more columns.

    Give each stage a path of its own. An S3 server must support conditional writes.
    """

    connector_type = ConnectorType("files", "sink", requires=("pyarrow",), extra="files")
    guarantee = "exactly once"
    example = "path: exports/orders\nformat: parquet\npartitionBy: [country]\nmaxAge: 5m"

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.files import partitions, rolling  # noqa: PLC0415
        from conveyor_connectors.shared.batch_sinks import batch_sink  # noqa: PLC0415
        from conveyor_connectors.shared.locations import stores  # noqa: PLC0415

        self.check_path(stage.policy)
        store = stores.CheckedStore(self.path, self.s3, stage.policy)
        destination = rolling.RollingDestination(
            self.path, store, self.max_size, self.max_age_ms / 1000, self.compression
        )
        name = f"{self.name}.{self.format}"
        write = partial(partitions.write_batch, name=name, partition_by=self.partition_by)
        service = batch_sink(stage, destination, write, self.path)

        @service.at_end
        def roll(db: Any) -> None:
            destination.roll()

        return service

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check that the path can be accessed."""
        return [self.check_access(stage.policy)]
