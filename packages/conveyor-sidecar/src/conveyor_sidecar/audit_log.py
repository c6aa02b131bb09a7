"""Audits taps and edits of records, whether or not the caller is authenticated."""

from __future__ import annotations

from contextlib import AbstractContextManager

from conveyor_grpc.identity.audit_log import recorded
from conveyor_grpc.identity.callers import caller
from conveyor_grpc.interceptors import Context


class CallAudit:
    """Writes the audit lines of the current call.

    Attributes:
        who: The caller's name.
    """

    def __init__(self, method: str, context: Context) -> None:
        self.who = str(caller() or "anonymous")
        self._address = context.peer()
        self._method = method

    def recorded(self, verb: str, what: str) -> AbstractContextManager[None]:
        """Log an action with its outcome when the block exits."""
        one_line = what if what.isprintable() else repr(what)
        return recorded(self.who, self._address, self._method, verb, one_line)

    def log(self, verb: str, what: str) -> None:
        """Log an action that has succeeded."""
        with self.recorded(verb, what):
            pass
