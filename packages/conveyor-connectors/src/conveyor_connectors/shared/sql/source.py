"""`SqlSource`, the base class of the SQL sources."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, Finding
from conveyor_connectors.shared.sql.settings import SourceSettings

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend
    from conveyor_connectors.stage import Stage
    from conveyor_sdk import Source


class SqlSource(SourceSettings, Connector):
    """Base class of the SQL sources."""

    @abstractmethod
    def backend(self, stage: Stage) -> Backend:
        """Return the database, without connecting to it."""

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.shared.sql.reading.polling import build_source  # noqa: PLC0415

        self.backend(stage)  # Checks the policy.
        return build_source(self, stage, self.backend)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the table, its key, the cursor's index and the privileges."""
        from conveyor_connectors.shared.sql.reading.checks import check_source  # noqa: PLC0415

        return check_source(self, self.backend(stage))
