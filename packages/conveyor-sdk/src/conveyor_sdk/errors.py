"""What user code raises to say what shall happen to a record, and what the SDK raises at the user.

Two branches. `Outcome` is control flow by exception: a handler raises `Retry`, `Reject`, `Busy` or
`Partial`, and the sidecar acts on it. Any other exception that leaves a handler counts as a retry
with the stack trace as its detail; no record is skipped because of one. `SdkError` says that the
program is wrong before any record has moved.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import SupportsIndex


class Outcome(Exception):  # noqa: N818 - not an error but an answer
    """What a handler says about a record instead of a result."""


class Retry(Outcome):
    """Try again later; counts as an attempt.

    Args:
        reason: For people.
        after: Seconds to wait at least; None leaves it to the stage's retry policy.
    """

    def __init__(self, reason: str = "", *, after: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.after = _seconds(after)


class Reject(Outcome):
    """Never again: the record goes to the dead letters with this reason."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Busy(Outcome):
    """The target is busy: try again later, and do not count it as an attempt.

    Args:
        reason: For people.
        after: Seconds to wait at least; None leaves it to the stage's retry policy.
    """

    def __init__(self, reason: str = "", *, after: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.after = _seconds(after)


class Partial(Outcome):
    """Some records of a batch failed; the others are done.

    Only a batched sink can say this, because the others must really be written. A batched transform
    puts the exceptions into the list that it returns.

    Args:
        failures: For each failed record its place in the batch and the exception.

    Raises:
        TypeError: A place is no integer, or what stands for it no exception.
    """

    def __init__(self, failures: Mapping[int, Exception]) -> None:
        for place, error in failures.items():
            if not isinstance(place, SupportsIndex) or not isinstance(error, BaseException):
                raise TypeError(
                    f"Partial({{{place!r:.100}: {error!r:.100}}}): give the place of each failed "
                    'record and an exception, as in Partial({2: Reject("duplicate")})'
                )
        super().__init__(f"{len(failures)} records of the batch failed")
        self.failures = dict(failures)


def _seconds(after: float | None) -> float | None:
    if after is not None and not 0 <= after < float("inf"):
        raise ValueError(f"after={after!r}: give the seconds to wait, 0 or more")
    return after


class SdkError(Exception):
    """The SDK cannot do what the program asks."""


class DefinitionError(SdkError, TypeError):
    """A handler is declared in a way that cannot work; raised at the decorator."""


class ServeError(SdkError):
    """The process cannot serve: the port is taken, or there is nothing to serve."""


class CodecError(SdkError, ValueError):
    """A value cannot become a payload, or a payload not the value that the handler asks for."""


class PushError(SdkError):
    """A pushed record has not ended in time.

    Attributes:
        sent: The sidecar may have it, and it may still be written. If not, it never will be, and
            pushing it again writes it once.
    """

    def __init__(self, reason: str, *, sent: bool = True) -> None:
        super().__init__(reason)
        self.sent = sent


def both_names(function: str, new: str, old: str) -> str:
    """Return the error message for a call that passes both names of a renamed argument."""
    return f"{function} got both {new}= and {old}=; {old}= is the former name, so pass only {new}="


def text_of(value: object) -> str:
    """Return the text of an exception or a reason, even if it fails to say one."""
    try:
        return str(value)
    except Exception as error:
        return f"its text cannot be had: str() raised {type(error).__name__}"
