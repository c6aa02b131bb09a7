"""The exception that the simulator raises for a violated invariant."""

from __future__ import annotations


class Violated(AssertionError):  # noqa: N818 - the name is the sentence
    """An invariant was violated. `name` identifies it."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name
        self.detail = detail
