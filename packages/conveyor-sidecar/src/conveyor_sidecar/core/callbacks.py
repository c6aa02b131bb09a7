"""The protocols through which the engine calls back into its parts."""

from __future__ import annotations

from typing import Protocol

from conveyor_sidecar.core.events import (
    CallFailed,
    CallFinished,
    FrameSpilled,
    SpilledRead,
    SpillFailed,
)


class Part(Protocol):
    """A part of the engine that must be settled after its state changes."""

    def settle(self) -> None:
        """Act on the changes since the last call."""
        ...


class Spiller(Protocol):
    """The requester of an operation on a spilled frame (`overflow.Overflow`)."""

    def answered(self, event: FrameSpilled | SpillFailed | SpilledRead) -> None:
        """Handle the operation's result."""
        ...


class Caller(Protocol):
    """The caller of a service (`runner.Runner`)."""

    def finished(self, event: CallFinished) -> None:
        """Handle the service's response."""
        ...

    def failed(self, event: CallFailed) -> None:
        """Handle a call that has no usable response."""
        ...
