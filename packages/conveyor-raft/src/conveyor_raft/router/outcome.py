"""The result type of all router commands.

The proposer learns the revision at which its command took effect. For commands whose items are
judged separately (position commits, expiries, a sidecar's services), it also learns which items
were rejected. Rejecting a whole command raises `CommandRejected` instead.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class RefusalCode(StrEnum):
    """The reason why an item had no effect."""

    FENCED = "fenced"
    """A newer assignment term exists, so the partition has another owner."""
    UNKNOWN = "unknown"
    """The object does not exist."""
    INVALID = "invalid"
    """The item contradicts the state."""
    TAKEN = "taken"
    """Another live sidecar registered it first."""
    OUTDATED = "outdated"
    """The decision was based on an earlier registration."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """One item that had no effect. `position` is its index in the command."""

    position: int
    item: str
    code: RefusalCode
    message: str
    current_term: int = 0
    """For `FENCED`, the current term."""
    holder: str = ""
    """For `TAKEN`, the sidecar that holds the service."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a command."""

    changed: bool = False
    """Whether the state changed."""
    revision: int = 0
    """The state's revision after the command."""
    refused: tuple[Refusal, ...] = ()
    parts: tuple[Outcome, ...] = ()
    """For a batch, the outcome of each command in order."""


@dataclass(frozen=True, slots=True)
class Moment:
    """An entry's index and log time, which are the only clock that rules may use."""

    index: int
    timestamp_ms: int
