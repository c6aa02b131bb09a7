"""Exceptions of user code as failures of records: the one place where the two meet.

Whatever user code raises is an answer about its record, its partition or its call, and never the
end of the task that called it. Nothing here raises in its turn: not for an exception whose text
cannot be had, nor for an outcome whose reason is no text.
"""

from __future__ import annotations

import asyncio
import traceback
from collections import Counter
from datetime import timedelta

from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.errors import Busy, CodecError, Outcome, Reject, Retry, text_of
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.wire import record_pb2

REASON_CHARS_MAX = 500
DETAIL_CHARS_MAX = 4000
DETAIL_CHARS_TOTAL = 64_000
"""Characters of detail in one answer, shared among its failures."""

RETRY_AFTER_S_MAX = 3600.0
"""The longest pause that a sidecar grants."""


def handler_errors(
    cancelled: bool | None = None,
) -> type[BaseException] | tuple[type[BaseException], ...]:
    """Return what an `except` clause around user code catches, asked when something was raised.

    That is everything. Client libraries cancel what waits for them when their connection breaks, so
    `CancelledError` is a failure like any other, unless the running task itself was cancelled.

    Args:
        cancelled: Whether it was, for tasks that live long and know: some libraries cancel the task
            for a time-out and never take that back, so that its count says nothing later on.
    """
    if cancelled is None:
        cancelled = cancellations() > 0
    return (Exception, SystemExit, KeyboardInterrupt) if cancelled else BaseException


def meant(error: BaseException) -> BaseException:
    """Return what user code has said with an exception, below what Python has wrapped it in.

    A group, as `TaskGroup` raises it, stands for its only member, or for the first of several
    outcomes of one kind. `StopIteration` leaves a coroutine or a generator as a `RuntimeError`.
    """
    if isinstance(error, RuntimeError) and isinstance(error.__cause__, StopIteration):
        return error.__cause__
    if not isinstance(error, BaseExceptionGroup):
        return error
    members = [meant(member) for member in error.exceptions]
    alike = isinstance(members[0], Outcome) and len({type(member) for member in members}) == 1
    return members[0] if alike or len(members) == 1 else error


ANSWER_BYTES_MAX = 12 * 1024 * 1024
"""Bytes of records in one answer; inputs whose outputs find no room in it are asked for again."""


class NotBegun(Outcome):
    """The call ended before its turn came: the record is given back as it came."""


class InputError(Reject):
    """The payload is not what the handler asks for; no later attempt would change that."""


def unreadable(error: CodecError) -> InputError:
    """Return the outcome of a record that could not be decoded."""
    return InputError(str(error))


def too_large(size: int) -> Reject:
    """Return the outcome of an input whose output is above the limit."""
    return Reject(f"an output record has {size} bytes; the limit is {RECORD_BYTES_MAX}")


def answer_full() -> Busy:
    """Return the outcome of an input whose outputs find no room in the answer."""
    return Busy("the answer to this call is full", after=0)


def kind_of(
    error: BaseException,
) -> tuple[record_pb2.FailureKind.ValueType, str, float | None]:
    """Return kind, reason and seconds to wait for what a handler raised."""
    error = meant(error)
    if isinstance(error, NotBegun):
        return record_pb2.FAILURE_KIND_NOT_BEGUN, "not begun: its turn did not come in time", None
    if isinstance(error, Reject | Busy | Retry):
        # A subclass may have left out the constructor that sets these.
        reason = getattr(error, "reason", None)
        after = getattr(error, "after", None)
        return (
            _kind(error),
            _reason(text_of(error if reason is None else reason)),
            None if after is None else min(after, RETRY_AFTER_S_MAX),
        )
    text = text_of(error)
    if isinstance(error, CodecError):
        return record_pb2.FAILURE_KIND_RETRY, _reason(text), None
    if isinstance(error, asyncio.CancelledError) and not text:
        text = "what was waited for was cancelled, as by a client that lost its connection"
    name = type(error).__name__
    return record_pb2.FAILURE_KIND_RETRY, _reason(f"{name}: {text}" if text else name), None


def _kind(outcome: Reject | Busy | Retry) -> record_pb2.FailureKind.ValueType:
    if isinstance(outcome, Reject):
        return record_pb2.FAILURE_KIND_REJECT
    if isinstance(outcome, Busy):
        return record_pb2.FAILURE_KIND_BUSY
    return record_pb2.FAILURE_KIND_RETRY


def failure(
    index: int, error: BaseException, detail_chars: int, *, alone: bool = True
) -> record_pb2.Failure:
    """Return the failure of record `index` for what its handler raised.

    A value without a payload form is refused for good, since no later attempt gives another one. If
    something unexpected fails a whole batch, the sidecar is told that the cause may be any of it.

    Args:
        index: Place in the request.
        error: What was raised; unexpected exceptions carry their stack trace.
        detail_chars: Room for the stack trace, of which the end is kept.
        alone: No other record fails with the same exception.
    """
    kind, reason, after = kind_of(error)
    if alone and isinstance(meant(error), CodecError):
        kind = record_pb2.FAILURE_KIND_REJECT
    message = record_pb2.Failure(index=index, kind=kind, reason=reason)
    if isinstance(meant(error), Reject | Busy | Retry):
        detail_chars = 0
    else:
        message.shared = not alone
    if detail_chars > 0:
        message.detail = valid_text("".join(traceback.format_exception(error))[-detail_chars:])
    if after is not None:
        message.retry_after.FromTimedelta(timedelta(seconds=after))
    return message


def failures(errors: dict[int, BaseException]) -> list[record_pb2.Failure]:
    """Return the failures of a request, by index, with the room for details shared among them."""
    if not errors:
        return []
    detail_chars = min(DETAIL_CHARS_MAX, DETAIL_CHARS_TOTAL // len(errors))
    times = Counter(map(id, errors.values()))
    return [
        failure(index, errors[index], detail_chars, alone=times[id(errors[index])] == 1)
        for index in sorted(errors)
    ]


def _reason(text: str) -> str:
    return valid_text(text if len(text) <= REASON_CHARS_MAX else text[: REASON_CHARS_MAX - 1] + "…")


def valid_text(text: str) -> str:
    """Return `text` as protobuf accepts it: without lone surrogates."""
    return text.encode("utf-8", "replace").decode()
