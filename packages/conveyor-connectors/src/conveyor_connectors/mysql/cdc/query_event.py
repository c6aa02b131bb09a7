"""Decodes a logged statement with the settings of the session that ran it."""

from __future__ import annotations

from conveyor_connectors.mysql.cdc.binlog import LOAD_QUERY, Event
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.cdc.statements import Statement
from conveyor_connectors.mysql.cdc.wire import Buffer

_FLAGS, _SQL_MODE, _AUTO_INCREMENT, _CHARSETS, _CATALOG = 0, 1, 3, 4, 6
_SIZES = {_FLAGS: 4, _SQL_MODE: 8, _AUTO_INCREMENT: 4, _CHARSETS: 6, _CATALOG: None}
"""The status variables that the server writes first. The catalog begins with its size."""
_NO_BACKSLASH_ESCAPES = 1 << 20


def read_statement(event: Event, server: Server) -> Statement:
    """Return the statement of a query event."""
    data = event.body
    data.take(8)
    size, _, status_size = data.integer(1), data.take(2), data.integer(2)
    data.take(13 * (event.code == LOAD_QUERY))
    status, variables = Buffer(data.take(status_size)), {}
    while status and (code := status.integer(1)) in _SIZES:
        variables[code] = status.integer(_SIZES[code] or status.integer(1))
    database, logged = data.take(size + 1)[:-1].decode(), data.read()
    try:
        text = logged.decode()  # The server generates some statements, whatever the client uses.
    except UnicodeDecodeError:
        text = server.decoder(variables[_CHARSETS] & 0xFFFF)(logged)
    has_escapes = not variables.get(_SQL_MODE, 0) & _NO_BACKSLASH_ESCAPES
    return Statement(server.folded(text), server.folded(database), has_escapes=has_escapes)
