"""The audit log: who made which call, from where, and with what outcome.

The logger `conveyor.audit` gets one line per completed call, with the structured fields `who`,
`address`, `method`, `what` and `outcome`. Only authenticated callers are logged.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import grpc

LOGGER = "conveyor.audit"
FIELDS = ("who", "address", "method", "what", "outcome")
WHAT_MAX = 1_000
"""The maximum length of the `what` field."""

_log = logging.getLogger(LOGGER)
_log.setLevel(logging.INFO)  # Audit even if the process has a higher log level.


def kind_of(error: BaseException) -> str:
    """Return the outcome of a failed call, which is the name of the exception's class."""
    return type(error).__name__


@contextmanager
def recorded(
    who: str,
    address: str,
    method: str,
    verb: str,
    what: str,
    *,
    outcome_of: Callable[[BaseException], str] = kind_of,
) -> Iterator[None]:
    """Log an operation and its outcome when the block exits."""
    outcome = "done"
    try:
        yield
    except BaseException as error:
        outcome = outcome_of(error)
        raise
    finally:
        what = what[:WHAT_MAX]
        fields = dict(zip(FIELDS, (who, address, method, what, outcome), strict=True))
        _log.info("%s, at %s: %s %s: %s", who, address, verb, what, outcome, extra=fields)


def audited(
    who: str | None, context: grpc.aio.ServicerContext[Any, Any], method: str, verb: str, what: str
) -> AbstractContextManager[None]:
    """Log a call on the Raft port, if its caller is authenticated."""
    return nullcontext() if who is None else recorded(who, context.peer(), method, verb, what)
