"""Exceptions that handlers raise, and exceptions that the SDK raises.

A handler raises an `Outcome` (`Retry`, `Reject`, `Busy` or `Partial`) to tell the sidecar what to
do with a record. Any other exception from a handler counts as a retry, with the stack trace as its
detail, so an exception never skips a record. The SDK raises `SdkError` when it cannot do what the
program asks.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import SupportsIndex


class Outcome(Exception):  # noqa: N818 - control flow, not an error
    """Base class of the exceptions with which a handler decides what happens to a record."""


class Retry(Outcome):
    """Raise to retry the record later. The delivery counts as a failed attempt.

    Args:
        reason: A human-readable explanation.
        after: The minimum delay in seconds. If None, the stage's retry policy decides.
    """

    def __init__(self, reason: str = "", *, after: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.after = _seconds(after)


class Reject(Outcome):
    """Raise to dead-letter the record with the given reason, without retrying it."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Busy(Outcome):
    """Raise to retry the record later without using up an attempt.

    Use it when an external system is overloaded or unavailable and the record is not at fault.

    Args:
        reason: A human-readable explanation.
        after: The minimum delay in seconds. If None, the stage's retry policy decides.
        pause: Also hold back all other records of the stage, on every instance, for `after` seconds
            (by default one). Use it for an API's `Retry-After`. It has no effect in a source.
    """

    pause = False

    def __init__(
        self, reason: str = "", *, after: float | None = None, pause: bool = False
    ) -> None:
        super().__init__(reason)
        self.reason = reason
        self.after = 1.0 if pause and after is None else _seconds(after)
        self.pause = pause


class Partial(Outcome):
    """Raise from a batch sink when some records failed and all others were written.

    A batch transform does not raise `Partial`. It puts the exceptions in the list that it returns.

    ```python
    raise Partial({2: Reject("duplicate"), 5: Retry("timeout")})
    ```

    Args:
        failures: The exception for each failed record, by its index in the batch.

    Raises:
        TypeError: A key is not an integer, or a value is not an exception.
    """

    def __init__(self, failures: Mapping[int, Exception]) -> None:
        for place, error in failures.items():
            if not isinstance(place, SupportsIndex) or not isinstance(error, BaseException):
                raise TypeError(
                    f"Partial({{{place!r:.100}: {error!r:.100}}}): map the index of each failed "
                    'record to an exception, as in Partial({2: Reject("duplicate")})'
                )
        super().__init__(f"{len(failures)} records of the batch failed")
        self.failures = dict(failures)


def _seconds(after: float | None) -> float | None:
    if after is not None and not 0 <= after < float("inf"):
        raise ValueError(f"after={after!r}: expected a finite number of seconds, 0 or more")
    return after


class SdkError(Exception):
    """Base class of the errors that the SDK raises."""


class DefinitionError(SdkError, TypeError):
    """A service or destination is declared incorrectly. Raised at the declaration."""


class ServeError(SdkError):
    """The server cannot start, for example because its port is in use."""


class CodecError(SdkError, ValueError):
    """A value cannot be encoded, or a payload cannot be decoded to the handler's type."""


WAITS_FOR_CONFIG = "waits for a valid config: "
"""The start of the reason that a service gives for a `ConfigError`. `conveyor why` matches it."""


class ConfigError(SdkError, ValueError):
    """A stage's `config` does not fit the class of the handler's `config` parameter."""


class PushError(SdkError):
    """A pushed record was not acknowledged before the timeout, or before the client closed.

    Attributes:
        sent: If True, the sidecar may have received the record, and it may still be written. If
            False, the record was never sent, and pushing it again cannot duplicate it.
    """

    def __init__(self, reason: str, *, sent: bool = True) -> None:
        super().__init__(reason)
        self.sent = sent


def both_names(function: str, new: str, old: str) -> str:
    """Return the error message for a call that passes both names of a renamed argument."""
    return f"{function} got both {new}= and {old}=; {old}= is the former name, so pass only {new}="


def text_of(value: object) -> str:
    """Return `str(value)`, or a placeholder if the value's `__str__` raises."""
    try:
        return str(value)
    except Exception as error:
        return f"no message available: str() raised {type(error).__name__}"
