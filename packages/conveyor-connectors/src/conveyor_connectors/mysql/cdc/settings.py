"""The settings of the `mysql-cdc` source."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BeforeValidator

from conveyor_connectors.fields import Flag, Mark, Secret, listed
from conveyor_connectors.mysql.settings import MysqlUrl, mysql_address
from conveyor_connectors.shared.changes.settings import CaptureSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.mysql.database import MysqlBackend


class SourceSettings(CaptureSettings):
    """The settings of the `mysql-cdc` source."""

    url: Annotated[MysqlUrl, Mark.ADDRESS, Mark.ORIGIN]
    """The database, as `mysql://USER@HOST:PORT/DATABASE`, without a password. Add `?sslmode=`
    with `disable`, `prefer` (the default), `require`, `verify-ca` or `verify-full`.
    """
    password: Secret | None = None
    """The user's password."""
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """The certificate authority of the server in PEM format, as in `${file:db/ca.pem}`. It makes
    `verify-full` the default.
    """
    after_alter: Literal["snapshot", "continue"] = "snapshot"
    """What to do after an `ALTER TABLE` that changes existing rows, such as a new column with a
    default. `snapshot` emits the table's rows again, and `continue` leaves them as they are
    downstream.
    """
    cascades: Literal["reject", "ignore-updates", "ignore"] = "reject"
    """What to do about a foreign key action, such as `ON DELETE CASCADE`, whose changes
    the binlog omits. `ignore-updates` accepts `ON UPDATE` actions, which is safe if the referenced
    keys never change. `ignore` accepts all actions, and the destination misses their changes.
    """
    keys_unchanged_at: Annotated[tuple[str, ...], BeforeValidator(listed), Mark.ADVANCED] = ()
    """The GTIDs of `ALTER TABLE` statements that redefined a key without changing its values, as
    from `INT` to `BIGINT`. The source waits at such a statement and reports its GTID.
    """
    before: Annotated[Flag, Mark.ADVANCED] = False
    """Put the old row of an update into the header `conveyor-before`. Transforms that mask fields
    do not mask it.
    """

    def backend(self, stage: Stage) -> MysqlBackend:
        """Return the server, without connecting."""
        from conveyor_connectors.mysql.database import MysqlBackend  # noqa: PLC0415

        password = self.password.get_secret_value() if self.password else ""
        return MysqlBackend(mysql_address(self.url), password, self.ca, stage.policy)
