"""Keeps the last events of a run, for debugging a violation.

Events are formatted only on demand. A run without a trace pays for one comparison.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from conveyor_raft.core.messages import Message
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.wording import describe_message

Event = tuple[int, int, Callable[..., Any], SimulatedNode | None, int, Any]
"""Time, sequence number, action, node (None for the world), its `life`, and the argument."""


class Trace:
    """The most recent events. `kept` is None until tracing is enabled."""

    __slots__ = ("kept",)

    def __init__(self) -> None:
        """Start with tracing disabled."""
        self.kept: deque[Event | tuple[int, str]] | None = None

    def keep(self, events: int) -> None:
        """Enable tracing."""
        self.kept = deque(maxlen=events) if events else None

    def note(self, now: int, what: str) -> None:
        """Add a remark to the trace."""
        if self.kept is not None:
            self.kept.append((now, what))

    def lines(self) -> Iterator[str]:
        """Describe the recorded events, oldest first."""
        for event in self.kept or ():
            if len(event) == 2:
                yield f"{event[0]:>8} ms  ======  {event[1]}"
                continue
            time, _, handler, node, _, data = event
            what = handler.__name__.strip("_").replace("_", " ")
            details = describe_message(data) if isinstance(data, Message) else data or ""
            assert node is not None  # World events are recorded as remarks.
            yield f"{time:>8} ms  node {node.node_id}  {what}  {details}"
