"""Failpoints: inject a fault immediately before or after a step of a delivery.

They exist only in processes that this harness starts. All processes of a case have the same
failpoint. The first to reach it gets the fault, and records the time in a file that can be created
only once.

The faults are:

- `kill`: SIGKILL.
- `pause`: SIGSTOP. The harness resumes the process after its lease has expired.
- `cut`: shuts down all of the process's connections, whichever library owns them.
- `lose`: drops a message while its connection stays open.
- `twice`: sends a message twice.
- `power`: stops a service's disk, which loses all unflushed data, and kills the service.
- `broker`: kills a Kafka broker only. With `kill`, the broker and the process may both die.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import struct
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from conveyor_raft.testing.crash.power_cuts import Mounted
from conveyor_sidecar.core import effects, events
from conveyor_sidecar.pump import Pump
from harness.crash.steps import IN_THE_MIDDLE, step_of_effect, step_of_event

PROCESS_HARMS = ("kill", "pause", "cut")
HARMS = (*PROCESS_HARMS, "lose", "twice", "power")
MOMENTS = ("before", "after")
HALF = "half"
"""A file created next to the failpoint's mark once half of the records are read.

From then on any hit triggers the fault, because a busy machine makes fewer, larger calls.
"""
_OF_NOBODY = 1 << 30
"""Added to a call ID to make an ID whose response is ignored."""
_CREDENTIALS = struct.Struct("3i")
"""A peer's process, user and group, as SO_PEERCRED says them; see unix(7)."""


@dataclass(frozen=True)
class Harmed:
    """The affected process, and the time of the fault on the shared monotonic clock."""

    pid: int
    at_seconds: float
    broker: int = 0


@dataclass
class Failpoint:
    """A fault that is injected once per case.

    Attributes:
        step: The name of the step.
        moment: "before" or "after".
        harm: One of `HARMS`.
        hit: Which occurrence of the step triggers the fault.
        mark: The file that is created when the fault happens.
        victim: The process that gets the fault, or 0 for the one that takes the step.
        victim_port: The victim's listening port.
        disk: The disk that loses power.
        broker: The process ID of a Kafka broker to kill first, or 0.
    """

    step: str
    moment: str
    harm: str
    hit: int
    mark: Path
    victim: int = 0
    victim_port: int = 0
    disk: Mounted | None = None
    broker: int = 0

    def reach(self, step: str, moment: str) -> bool:
        """Report that a step is reached, which may kill the process.

        Returns whether the caller must drop or duplicate the step's message.
        """
        if (step, moment) != (self.step, self.moment):
            return False
        self.hit -= 1
        is_due = self.hit <= 0 or self.mark.with_name(HALF).exists()
        if not is_due or self.mark.exists() or not self._is_first():
            return False
        if self.harm in ("lose", "twice"):
            return True
        if self.broker:
            os.kill(self.broker, signal.SIGKILL)
        if self.harm == "broker":
            return False
        if self.harm == "cut":
            cut_connections(self.victim_port, self.victim)
            return False
        if self.disk is not None:
            self.disk.shut_down()
        os.kill(
            self.victim or os.getpid(), signal.SIGSTOP if self.harm == "pause" else signal.SIGKILL
        )
        return False

    def harmed(self) -> Harmed | None:
        """Return the fault if it has happened, or None."""
        try:
            return Harmed(**json.loads(self.mark.read_text()))
        except FileNotFoundError:
            return None

    def _is_first(self) -> bool:
        mine = self.mark.with_suffix(f".{os.getpid()}")
        harmed = Harmed(self.victim or os.getpid(), time.monotonic(), self.broker)
        mine.write_text(json.dumps(asdict(harmed)))
        try:
            os.link(mine, self.mark)
        except FileExistsError:
            return False
        finally:
            mine.unlink()
        return True


def cut_connections(port: int = 0, pid: int = 0) -> None:
    """Shut down this process's connections, except listeners and internal socket pairs.

    Args:
        port: Limit this to connections to the process that listens on this port.
        pid: That process's ID, which identifies the peer of a Unix socket.
    """
    for descriptor in list(Path("/proc/self/fd").iterdir()):
        try:
            one = socket.socket(fileno=os.dup(int(descriptor.name)))
        except OSError:  # Not a socket, or this listing's own descriptor.
            continue
        with one:
            try:
                if _leads_to(one, port, pid):
                    one.shutdown(socket.SHUT_RDWR)
            except OSError:  # not connected
                continue


def _leads_to(one: socket.socket, port: int, pid: int) -> bool:
    """Whether this is a connection to that process, or to any other one if `port` is 0."""
    if one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return False
    if one.family != socket.AF_UNIX:
        return port in (0, one.getpeername()[1])
    # A socket pair that an event loop uses to wake itself.
    if not (one.getsockname() or one.getpeername()):
        return False
    credentials = one.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return port == 0 or _CREDENTIALS.unpack(credentials)[0] == pid


class WatchedPump(Pump):
    """A sidecar pump that reports its steps to a failpoint."""

    def __init__(
        self, failpoint: Failpoint, is_middle: bool, *arguments: Any, **parts: Any
    ) -> None:
        super().__init__(*arguments, **parts)
        self._failpoint = failpoint
        self._names = IN_THE_MIDDLE if is_middle else {}
        self._perform = {kind: self._watched(action) for kind, action in self._perform.items()}

    def _reach(self, step: str, moment: str) -> bool:
        return self._failpoint.reach(self._names.get(step, step), moment)

    def _turn(self, event: events.Event) -> None:
        step = step_of_event(event)
        if self._reach(step, "before"):
            return
        super()._turn(event)
        self._reach(step, "after")

    def _watched(self, action: Callable[..., None]) -> Callable[..., None]:
        def perform(effect: effects.Effect) -> None:
            step = step_of_effect(effect)
            if self._reach(step, "before"):
                action(_copy(effect))
            action(effect)
            self._reach(step, "after")

        return perform


def _copy(effect: effects.Effect) -> effects.Effect:
    """Return a duplicate of an effect. For a call, the duplicate's response is ignored."""
    if isinstance(effect, effects.CallService):
        return replace(effect, call_id=effect.call_id + _OF_NOBODY)
    return effect
