"""Converts exceptions from user code to record failures.

Whatever user code raises is an outcome for its record, partition or call, and never terminates the
calling task. The conversion itself never raises, even if an exception's `__str__` fails or an
outcome's reason is not a string.
"""

from __future__ import annotations

import asyncio
import traceback
from collections import Counter
from datetime import timedelta

from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.errors import Busy, CodecError, Outcome, Reject, Retry, text_of
from conveyor_sdk.handlers.calls.stage_pause import StillPaused, current_pause
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.process.redaction import redacted
from conveyor_sdk.wire import record_pb2

REASON_CHARS_MAX = 500
DETAIL_CHARS_MAX = 4000
DETAIL_CHARS_TOTAL = 64_000
"""The total size of the details in one response, shared among its failures."""

RETRY_AFTER_S_MAX = 3600.0
"""The longest retry delay that a sidecar accepts."""


def handler_errors(
    cancelled: bool | None = None,
) -> type[BaseException] | tuple[type[BaseException], ...]:
    """Return the exception types to catch around user code. Call it in the `except` clause.

    That is normally `BaseException`. Client libraries cancel their waiters when a connection
    breaks, so `CancelledError` is an ordinary failure unless the running task itself was cancelled.

    Args:
        cancelled: Whether the task was cancelled, for long-lived tasks that track this themselves.
            Some libraries cancel a task on a timeout and never uncancel it, which makes its
            cancellation count unreliable.
    """
    if cancelled is None:
        cancelled = cancellations() > 0
    return (Exception, SystemExit, KeyboardInterrupt) if cancelled else BaseException


def meant(error: BaseException) -> BaseException:
    """Unwrap the exception that user code raised from the wrappers that Python adds.

    An exception group, as from `TaskGroup`, unwraps to its only member, or to the first of several
    outcomes of one type. Python wraps `StopIteration` from a coroutine or generator in a
    `RuntimeError`.
    """
    if isinstance(error, RuntimeError) and isinstance(error.__cause__, StopIteration):
        return error.__cause__
    if not isinstance(error, BaseExceptionGroup):
        return error
    members = [meant(member) for member in error.exceptions]
    alike = isinstance(members[0], Outcome) and len({type(member) for member in members}) == 1
    return members[0] if alike or len(members) == 1 else error


ANSWER_BYTES_MAX = 12 * 1024 * 1024
"""The maximum size of the records in one response. Inputs whose outputs do not fit are retried."""


class NotBegun(Outcome):
    """The record was not started before the call's deadline, and is returned unchanged."""


class InputError(Reject):
    """The payload does not have the handler's type, so a retry cannot succeed."""


class Reported(Outcome):
    """A failure that is already in its wire form, except for its index."""

    def __init__(self, message: record_pb2.Failure) -> None:
        super().__init__(message.reason)
        self.message = message


def unreadable(error: CodecError) -> InputError:
    """Return the outcome of a record that could not be decoded."""
    return InputError(str(error))


def too_large(size: int) -> Reject:
    """Return the outcome of an input whose output exceeds the record size limit."""
    return Reject(f"an output record has {size} bytes; the limit is {RECORD_BYTES_MAX}")


def answer_full() -> Busy:
    """Return the outcome of an input whose outputs do not fit in the response."""
    return Busy("the response to this call is full", after=0)


def kind_of(
    error: BaseException,
) -> tuple[record_pb2.FailureKind.ValueType, str, float | None]:
    """Return the failure kind, reason and retry delay for a handler's exception."""
    error = meant(error)
    if isinstance(error, NotBegun):
        return (
            record_pb2.FAILURE_KIND_NOT_BEGUN,
            "not started: no handler was free before the call's deadline",
            None,
        )
    if isinstance(error, Reject | Busy | Retry):
        # A subclass may not have called the constructor that sets these.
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
        text = (
            "an awaited operation was cancelled, for example by a client that lost its connection"
        )
    name = type(error).__name__
    return record_pb2.FAILURE_KIND_RETRY, _reason(f"{name}: {text}" if text else name), None


def _kind(outcome: Reject | Busy | Retry) -> record_pb2.FailureKind.ValueType:
    if isinstance(outcome, Reject):
        return record_pb2.FAILURE_KIND_REJECT
    if isinstance(outcome, Busy):
        return record_pb2.FAILURE_KIND_BUSY
    return record_pb2.FAILURE_KIND_RETRY


def begin_pause(error: BaseException) -> bool:
    """Return whether an exception pauses the stage, and if so, pause it in this process."""
    busy = meant(error)
    if not (isinstance(busy, Busy) and busy.pause):
        return False
    if (pause := current_pause.get()) is not None and not isinstance(busy, StillPaused):
        _, reason, after = kind_of(busy)
        pause.extend(after or 0, reason)
    return True


def failure(
    index: int, error: BaseException, detail_chars: int, *, alone: bool = True
) -> record_pb2.Failure:
    """Convert a handler's exception to the failure of record `index`.

    A value that cannot be encoded is rejected permanently, because a retry would produce the same
    value. If an unexpected exception fails a whole batch, the failure is marked as shared, since
    any record may be the cause.

    Args:
        index: The record's index in the request.
        error: The exception. An unexpected one gets its stack trace as the detail.
        detail_chars: The maximum length of the stack trace, whose end is kept.
        alone: Whether this is the only record that failed with this exception.
    """
    if isinstance(error, Reported):
        error.message.index = index
        return error.message
    kind, reason, after = kind_of(error)
    if alone and isinstance(meant(error), CodecError):
        kind = record_pb2.FAILURE_KIND_REJECT
    message = record_pb2.Failure(index=index, kind=kind, reason=reason)
    if isinstance(meant(error), Reject | Busy | Retry):
        detail_chars = 0
    else:
        message.shared = not alone
    if detail_chars > 0:
        message.detail = valid_text("".join(traceback.format_exception(error)))[-detail_chars:]
    if after is not None:
        message.retry_after.FromTimedelta(timedelta(seconds=after))
        message.pauses_stage = begin_pause(error)
    return message


def failures(errors: dict[int, BaseException]) -> list[record_pb2.Failure]:
    """Convert errors to failures in index order, dividing the space for details among them."""
    if not errors:
        return []
    detail_chars = min(DETAIL_CHARS_MAX, DETAIL_CHARS_TOTAL // len(errors))
    times = Counter(map(id, errors.values()))
    return [
        failure(index, errors[index], detail_chars, alone=times[id(errors[index])] == 1)
        for index in sorted(errors)
    ]


def _reason(text: str) -> str:
    text = valid_text(text)
    return text if len(text) <= REASON_CHARS_MAX else text[: REASON_CHARS_MAX - 1] + "…"


def valid_text(text: str) -> str:
    """Remove the process's secrets, and replace lone surrogates, which protobuf rejects."""
    return redacted(text).encode("utf-8", "replace").decode()
