"""Assertions for the conformance checks.

A check is an async function that raises `NotKept`, an `AssertionError` that shows the expected and
actual values. It therefore runs with any test runner, or with none.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class NotKept(AssertionError):  # noqa: N818 - a sentence about the promise
    """An implementation violates a guarantee of its interface."""


def expect(found: object, promised: object, what: str) -> None:
    """Raise `NotKept` unless the two values are equal."""
    if found != promised:
        raise NotKept(f"{what}: found {_short(found)}, promised {_short(promised)}")


@contextmanager
def refusing(*errors: type[BaseException], what: str) -> Iterator[None]:
    """Raise `NotKept` unless the block raises one of these errors."""
    try:
        yield
    except errors:
        return
    except Exception as error:
        names = " or ".join(one.__name__ for one in errors)
        raise NotKept(f"{what}: {type(error).__name__} ({error}) instead of {names}") from error
    raise NotKept(f"{what}: it was not refused ({errors[0].__name__})")


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 300 else f"{text[:300]}… ({len(text)} characters)"
