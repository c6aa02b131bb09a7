"""The `delta` sink."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.delta.settings import SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink


class DeltaSink(SinkSettings, Connector):
    """Appends or merges rows into a Delta Lake table, or applies a change stream to several.

    It creates the table and adds new columns. Each call is one Delta commit, and small files are
    compacted automatically. A merge replaces whole rows, so a field that a record omits becomes
    null, and it does not delete. It rewrites every file that holds a changed key.

    With `mode: changes`, each source table has a Delta table below `path`, with the source's column
    types. The sink applies inserts, updates and deletes, unless the stored row is newer.
    """

    connector_type = ConnectorType("delta", "sink", ("deltalake", "pyarrow"), extra="delta")
    guarantee = "exactly once"
    example = "path: lake/customers\nmode: merge\nkey: [id]"

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.delta.change_sink import change_sink  # noqa: PLC0415
        from conveyor_connectors.delta.writing import CheckedDelta, write_batch  # noqa: PLC0415
        from conveyor_connectors.shared.batch_sinks import batch_sink  # noqa: PLC0415

        self.check_path(stage.policy)
        if self.mode == "changes":
            return change_sink(self, stage)
        destination = CheckedDelta(self, stage.policy)
        write = partial(write_batch, destination=destination, key=self.key)
        service = batch_sink(stage, destination, write, self.path)
        service.needs_order = self.mode == "merge"
        return service

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check that the path can be accessed."""
        return [self.check_access(stage.policy)]
