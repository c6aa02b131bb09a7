"""`SqlSink`, the base class of the SQL sinks."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, Finding
from conveyor_connectors.shared.sql.settings import SinkSettings

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend
    from conveyor_connectors.stage import Stage
    from conveyor_sdk import Sink


class SqlSink(SinkSettings, Connector):
    """Base class of the SQL sinks."""

    @abstractmethod
    def backend(self, stage: Stage) -> Backend:
        """Return the database, without connecting to it."""

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.shared.sql.writing.service import build_sink  # noqa: PLC0415

        return build_sink(self, self.backend(stage), stage)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the table, its key and the privileges."""
        from conveyor_connectors.shared.sql.writing.checks import check_sink  # noqa: PLC0415

        return check_sink(self, self.backend(stage))
