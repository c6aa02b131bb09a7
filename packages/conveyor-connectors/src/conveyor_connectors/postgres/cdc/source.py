"""The `postgres-cdc` source."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.postgres.cdc.settings import SourceSettings, default_name
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class PostgresCdcSource(SourceSettings, Connector):
    """Captures the inserts, updates and deletes of PostgreSQL tables by logical replication.

    It emits the existing rows, and then each change in commit order. A sink with `mode: changes`
    keeps a copy of the tables current. Every downstream edge needs `order: key` or
    `order: partition`.

    The server needs version 14 or later and `wal_level = logical`. The source creates a publication
    and a replication slot, and never changes a table. The slot retains WAL until you drop it, even
    after you delete the pipeline.
    """

    connector_type = ConnectorType(
        "postgres-cdc", "source", requires=("psycopg", "pyarrow"), extra="postgres"
    )
    guarantee = "at least once, with a version on each change"
    example = """\
url: postgresql://reader@db/shop
password: ${env:DB_PASSWORD}
tables: [orders, customers]"""

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.postgres.cdc.reading import build_source  # noqa: PLC0415

        self.backend(stage)  # Checks the policy.
        return build_source(self, stage)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the server's settings, the role, the tables, the publication and the slot."""
        from conveyor_connectors.postgres.cdc.checks import Setup, slot_findings  # noqa: PLC0415

        # A check does not know the applied pipeline, and thus the digest in its default slot.
        slots = self.slot or default_name(stage.storage.rpartition("-")[0]) + "_[0-9a-f_]{13,16}"
        with closing(self.backend(stage)) as backend, backend.reading() as session:
            setup = Setup(
                session, self.tables, self.publication_name(stage), failover=self.failover
            )
            return [
                Finding("login", "ok", f"connected to {backend.label}"),
                *setup.findings(),
                *slot_findings(session, slots, failover=self.failover),
            ]
