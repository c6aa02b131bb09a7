"""The lines of the audit log: who did what, from where, and how it ended.

One line for each call, when it has ended, by the logger `conveyor.audit`, with fields that programs
can read: `who`, `address`, `method`, `what` and `outcome`. There are lines only of callers who have
proved who they are.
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
"""Characters of what is told of one call."""

_log = logging.getLogger(LOGGER)
_log.setLevel(logging.INFO)  # also where the process says less: who makes it so stands here, too


def kind_of(error: BaseException) -> str:
    """Return the outcome of a call that has ended with an error: the name of its class."""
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
    """Write a line about what somebody does when it has ended, with how it did."""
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
    """Have a call of the raft port recorded, if its caller is known."""
    return nullcontext() if who is None else recorded(who, context.peer(), method, verb, what)
