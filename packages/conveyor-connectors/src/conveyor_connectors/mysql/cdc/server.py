"""The connection for queries: settings, the binlog's extent, and character sets."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any

import pymysql

from conveyor_connectors.mysql.cdc.gtids import Gtids, MariadbGtids, MysqlGtids
from conveyor_connectors.mysql.database import MysqlBackend
from conveyor_connectors.mysql.dialect import MysqlSession

COMMIT_WAIT_S = 5
_SESSION = (
    "SET sql_mode = '', time_zone = '+00:00', autocommit = 1, wait_timeout = 86400,"
    " lock_wait_timeout = 60, sql_quote_show_create = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
)


def from_utf8(value: bytes) -> str:
    """Decode text. The server accepts surrogates, which make the row a dead letter later."""
    return value.decode(errors="surrogateescape")


class Server:
    """An open connection that cannot write. Its methods raise the driver's exceptions."""

    def __init__(self, backend: MysqlBackend) -> None:
        self.backend = backend
        self._connection = backend.connect()
        self._decoders: dict[str, Callable[[bytes], str]] = {}
        self.session = MysqlSession(self._connection, 1 << 30)
        self.is_mariadb = "mariadb" in self._connection.get_server_info().lower()
        for statement in _SESSION:
            self.query(statement)
        self.variables: dict[str, str] = self._pairs("SHOW GLOBAL VARIABLES")
        self.database: str = self.value("DATABASE()")

    def close(self) -> None:
        """Disconnect."""
        with suppress(pymysql.Error):
            self._connection.close()

    def query(self, statement: str, *values: object) -> Sequence[Sequence[Any]]:
        """Run a statement and return its rows."""
        return self.session.query(statement, values)

    def value(self, expression: str, *values: object) -> Any:
        """Evaluate an expression."""
        return self.query(f"SELECT {expression}", *values)[0][0]

    @contextmanager
    def undecoded(self) -> Iterator[None]:
        """Return strings as bytes, so that one invalid value does not fail a whole query."""
        self._connection.use_unicode = False
        try:
            yield
        finally:
            self._connection.use_unicode = True

    def folded(self, name: str) -> str:
        """Return the name of a database or table as the server compares it."""
        return name if self.variables["lower_case_table_names"] == "0" else name.lower()

    def gtids(self, text: str) -> Gtids:
        """Parse a set in this server's notation."""
        return MariadbGtids(text) if self.is_mariadb else MysqlGtids(text)

    def logged(self) -> Gtids:
        """Return the transactions up to the end of the binlog."""
        variable = "gtid_binlog_pos" if self.is_mariadb else "gtid_executed"
        return self.gtids(self.value(f"@@global.{variable}"))

    def has_logged(self, gtids: Gtids) -> bool:
        """Return whether the server's history includes these transactions.

        A promoted MariaDB replica reuses the sequence numbers that it has missed, with its own ID.
        MySQL sends a transaction just before it counts as executed.
        """
        if not self.is_mariadb:
            return not self.value("WAIT_FOR_EXECUTED_GTID_SET(%s, %s)", str(gtids), COMMIT_WAIT_S)
        state = self.value("@@global.gtid_binlog_state")
        last, wanted = (dict(re.findall(r"(\d+-\d+)-(\d+)", one)) for one in (state, str(gtids)))
        return all(int(number) <= int(last.get(origin, 0)) for origin, number in wanted.items())

    def visible(self) -> Gtids:
        """Return the transactions that any later query sees. MariaDB logs before it commits."""
        if not self.is_mariadb:
            return self.logged()
        self.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        status = self._pairs("SHOW STATUS LIKE 'Binlog_snapshot_%'")
        self.query("COMMIT")
        place = status["Binlog_snapshot_file"], int(status["Binlog_snapshot_position"])
        return self.gtids(self.value("BINLOG_GTID_POS(%s, %s)", *place))

    def bytes_after(self, file: str, offset: int) -> int:
        """Return the size of the binlog from a place to its end."""
        total = 0
        for name, size, *_ in reversed(self.query("SHOW BINARY LOGS")):
            total += size
            if name == file:
                break
        return max(0, total - offset)

    def address_text(self, packed: bytes) -> str:
        """Print a value of MariaDB's `INET4` or `INET6`."""
        return str(self.value(f"CAST(X'{packed.hex()}' AS INET{4 if len(packed) == 4 else 6})"))

    def decoder(self, collation: int) -> Callable[[bytes], str]:
        """Return the server's own conversion of text. Python's codecs differ, even for latin1."""
        charset = self._charsets[collation]
        if charset not in self._decoders:
            self._decoders[charset] = self._decoder(charset)
        return self._decoders[charset]

    def _decoder(self, charset: str) -> Callable[[bytes], str]:
        def convert(value: bytes) -> str:
            with self.undecoded():
                return from_utf8(self.value(f"CONVERT(X'{value.hex()}' USING {charset})") or b"?")

        if charset.startswith(("utf8", "binary")):
            return from_utf8
        if charset.startswith(("utf", "ucs")):
            codec = {"utf16le": "utf-16-le", "utf32": "utf-32-be"}.get(charset, "utf-16-be")
            return lambda value: value.decode(codec, "surrogatepass")
        if self.query("SHOW CHARACTER SET LIKE %s", charset)[0][3] > 1:
            return lambda value: value.decode() if value.isascii() else convert(value)
        each = ", ".join(f"CONVERT(X'{byte:02x}' USING {charset})" for byte in range(256))
        table: Any = "".join(one or "?" for one in self.query(f"SELECT {each}")[0])
        return lambda value: codecs.charmap_decode(value, "strict", table)[0]

    @cached_property
    def _charsets(self) -> dict[int, str]:
        return self._pairs(
            "SELECT id, character_set_name FROM information_schema.collations"
            " /*M!101000 UNION SELECT id, character_set_name"
            " FROM information_schema.collation_character_set_applicability */"
        )

    def _pairs(self, statement: str) -> dict[Any, str]:
        return {row[0]: row[1] for row in self.query(statement)}
