"""The `postgres-cdc` source."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Annotated

from pydantic import AfterValidator, BeforeValidator, Field

from conveyor_connectors.connector import ConnectorType, Finding
from conveyor_connectors.fields import DurationMs, Flag, Mark, Secret, listed
from conveyor_connectors.shared.changes.settings import ChangeSource
from conveyor_connectors.shared.sql.schema import shortened
from conveyor_connectors.shared.sql.settings import PostgresUrl, TableName, postgres_address
from conveyor_connectors.stage import Stage
from conveyor_registry.model.units import Within

if TYPE_CHECKING:
    from conveyor_connectors.postgres.dialect import PostgresBackend
    from conveyor_sdk import Source

TABLES_MAX = 100
"""A position has eight bytes for each table."""


def _check_name(name: str) -> str:
    if not re.fullmatch(r"[a-z0-9_]{1,63}", name):
        raise ValueError("use at most 63 lower-case letters, digits and underscores")
    return name


def _default_name(owner: str) -> str:
    return shortened(re.sub(r"[^a-z0-9]", "_", f"conveyor_{owner}".lower()), 63)


Name = Annotated[str, AfterValidator(_check_name)]


class PostgresCdcSource(ChangeSource):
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

    # Neither is part of the origin, because the position identifies the server and the tables.
    tables: Annotated[
        tuple[TableName, ...], Field(min_length=1, max_length=TABLES_MAX), BeforeValidator(listed)
    ]
    """The tables, written as in SQL: `orders`, `shop.orders` or `"Daily Orders"`. Each needs a
    primary key. A table that you add later gets a snapshot of its own.
    """
    url: Annotated[PostgresUrl, Mark.ADDRESS]
    """The primary, as `postgresql://USER@HOST:PORT/DATABASE`, without a password. Add `?sslmode=`
    with `disable`, `prefer` (the default), `require`, `verify-ca` or `verify-full`.
    """
    password: Secret | None = None
    """The user's password."""
    slot: Name | None = None
    """The replication slot, which no other client may read. Defaults to a unique name that begins
    with `conveyor_` and the pipeline's name.
    """
    publication: Name | None = None
    """The publication. The source creates it and adds missing tables if its role owns them.
    Defaults to `conveyor_NAMESPACE_PIPELINE`.
    """
    failover: Flag = False
    """Have standbys synchronize the slot, so that the source can resume after a promotion. It needs
    PostgreSQL 17 or later.
    """
    before: Annotated[Flag, Mark.ADVANCED] = False
    """Put the old row of an update into the header `conveyor-before`, for tables with
    `REPLICA IDENTITY FULL`. Transforms that mask fields do not mask that header.
    """
    heartbeat_ms: Annotated[Annotated[DurationMs, Within("1s", "1d")] | None, Mark.ADVANCED] = None
    """Write a logical message to the WAL at this interval, for a server that releases WAL or
    synchronizes slots only after a commit. The slot also advances without it.
    """
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """The certificate authority of the server in PEM format, as in `${file:db/ca.pem}`. It makes
    `verify-full` the default.
    """

    def slot_name(self, stage: Stage) -> str:
        """Return the slot. The default differs between clusters that run the same manifest."""
        return self.slot or _default_name(stage.storage)

    def publication_name(self, stage: Stage) -> str:
        """Return the publication. The default is known before the pipeline is applied."""
        return self.publication or _default_name(stage.pipeline)

    def backend(self, stage: Stage) -> PostgresBackend:
        """Return the database, without connecting to it."""
        from conveyor_connectors.postgres.dialect import PostgresBackend  # noqa: PLC0415

        password = self.password.get_secret_value() if self.password else ""
        return PostgresBackend(postgres_address(self.url), password, self.ca, stage.policy)

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.postgres.cdc.reading import build_source  # noqa: PLC0415

        self.backend(stage)  # Checks the policy.
        return build_source(self, stage)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the server's settings, the role, the tables, the publication and the slot."""
        from conveyor_connectors.postgres.cdc.checks import Setup, slot_findings  # noqa: PLC0415

        # A check does not know the applied pipeline, and thus the digest in its default slot.
        slots = self.slot or _default_name(stage.storage.rpartition("-")[0]) + "_[0-9a-f_]{13,16}"
        with closing(self.backend(stage)) as backend, backend.reading() as session:
            setup = Setup(
                session, self.tables, self.publication_name(stage), failover=self.failover
            )
            return [
                Finding("login", "ok", f"connected to {backend.label}"),
                *setup.findings(),
                *slot_findings(session, slots, failover=self.failover),
            ]
