"""The settings of the `postgres-cdc` source."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Annotated

from pydantic import AfterValidator, BeforeValidator, Field

from conveyor_connectors.fields import DurationMs, Flag, Mark, Secret, listed
from conveyor_connectors.postgres.settings import PostgresUrl, postgres_address
from conveyor_connectors.shared.changes.settings import CaptureSettings
from conveyor_connectors.shared.sql.schema import shortened
from conveyor_connectors.shared.sql.settings import TableName
from conveyor_connectors.stage import Stage
from conveyor_registry.model.units import Within

if TYPE_CHECKING:
    from conveyor_connectors.postgres.dialect import PostgresBackend


TABLES_MAX = 100
"""A position has eight bytes for each table."""


def _check_name(name: str) -> str:
    if not re.fullmatch(r"[a-z0-9_]{1,63}", name):
        raise ValueError("use at most 63 lower-case letters, digits and underscores")
    return name


def default_name(owner: str) -> str:
    """Return the name of a slot or publication for a stage or pipeline."""
    return shortened(re.sub(r"[^a-z0-9]", "_", f"conveyor_{owner}".lower()), 63)


Name = Annotated[str, AfterValidator(_check_name)]


class SourceSettings(CaptureSettings):
    """The settings of the `postgres-cdc` source."""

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
        return self.slot or default_name(stage.storage)

    def publication_name(self, stage: Stage) -> str:
        """Return the publication. The default is known before the pipeline is applied."""
        return self.publication or default_name(stage.pipeline)

    def backend(self, stage: Stage) -> PostgresBackend:
        """Return the database, without connecting to it."""
        from conveyor_connectors.postgres.dialect import PostgresBackend  # noqa: PLC0415

        password = self.password.get_secret_value() if self.password else ""
        return PostgresBackend(postgres_address(self.url), password, self.ca, stage.policy)
