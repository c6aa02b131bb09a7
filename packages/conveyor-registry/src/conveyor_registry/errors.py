"""The errors of conveyor-registry.

Errors of the replicated log (`NotLeader`, `CommandRejected`, `UnknownOutcome`, …) propagate
unchanged, because they already tell the caller how to recover.
"""

# The names describe the outcome, so they do not end in "Error".
# ruff: noqa: N818

from __future__ import annotations

from typing import Self

from pydantic import ValidationError


class RegistryError(Exception):
    """Base class of the errors that conveyor-registry raises."""


class NotRegistered(RegistryError):
    """The service or group member is unknown or has expired. Register it and retry."""

    def __init__(self, kind: str, name: str, nearest: str | None = None) -> None:
        hint = f"; did you mean {nearest!r}?" if nearest else "; register it first"
        super().__init__(f"no {kind} {name!r} is registered{hint}")
        self.kind = kind
        self.name = name
        self.nearest = nearest


class InvalidRegistration(RegistryError):
    """A field of a registration is invalid. The message names the field and its limit."""

    @classmethod
    def of(cls, what: str, error: ValidationError) -> Self:
        """Create the error from the first failure in a Pydantic validation error."""
        first = error.errors()[0]
        field = ".".join(str(part) for part in first["loc"])
        return cls(f"invalid {what}: {field}: {first['msg']}")


class Contended(RegistryError):
    """Concurrent changes to the group kept conflicting. Nothing changed; retry later."""


class WatchOverflow(RegistryError):
    """The watcher fell behind the retained history. List the state and watch from there."""

    def __init__(self, revision: int) -> None:
        super().__init__(
            f"changes since revision {revision} are no longer retained; list again, then watch"
        )
        self.revision = revision


class TooManyWatchers(RegistryError):
    """This node has reached its watcher limit. Watch on another node."""
