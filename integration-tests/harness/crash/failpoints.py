"""Failpoints: a process is harmed right before or right after a step of a delivery.

They exist in the processes that this harness starts and nowhere else; the installed commands know
nothing of them. All processes of a case carry the same failpoint, and whoever reaches it first
takes the harm: a file that can be made only once says so, and when.

Harms to a process: `kill` is SIGKILL; `pause` is SIGSTOP, and the harness lets the process go on
after its lease has ended; `cut` shuts all of its connections down, whichever library owns them.
To a message: `lose` has it never arrive though its connection stands, `twice` has it sent twice.
`power` stops the disk under a service, which loses all that was not flushed, and kills the service.
`broker` kills a Kafka broker and spares the process; with `kill`, both may die together.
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
"""Beside a failpoint's mark, once half of the records are read. From then on every hit counts: on
a busy machine calls are larger, and fewer."""
_OF_NOBODY = 1 << 30
"""Added to the number of a call gives one for whose answer nobody waits."""
_CREDENTIALS = struct.Struct("3i")
"""A peer's process, user and group, as SO_PEERCRED says them; see unix(7)."""


@dataclass(frozen=True)
class Harmed:
    """Who was harmed, and when by the monotonic clock, which all processes share."""

    pid: int
    at_seconds: float
    broker: int = 0


@dataclass
class Failpoint:
    """Where and how a process is harmed, once in a case.

    Attributes:
        step: Name of the step.
        moment: "before" or "after" it.
        harm: One of `HARMS`.
        hit: Which time it is reached counts.
        mark: The file that is made when it happens.
        victim: Process that is harmed if it is not the one that takes the step; 0: itself.
        victim_port: Where that one listens.
        disk: What loses its power.
        broker: The process of a Kafka broker that is killed first; 0: none.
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
        """Say that a step is reached; this may be the end of the process.

        Returns whether the caller has to harm the step's message.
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
        """Return what has happened, or None."""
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
    """Shut down this process's connections; listeners stay, and pairs of sockets within it.

    Args:
        port: Only those to the process that listens there.
        pid: The same process: a unix socket knows that of its peer, and no port.
    """
    for descriptor in list(Path("/proc/self/fd").iterdir()):
        try:
            one = socket.socket(fileno=os.dup(int(descriptor.name)))
        except OSError:  # no socket, or the descriptor of this very list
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
    if not (one.getsockname() or one.getpeername()):  # a pair: an event loop wakes itself with it
        return False
    credentials = one.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return port == 0 or _CREDENTIALS.unpack(credentials)[0] == pid


class WatchedPump(Pump):
    """A sidecar's pump that says which steps it takes."""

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
    """Return the same once more. Of a call, the answer to the second one is the one that counts."""
    if isinstance(effect, effects.CallService):
        return replace(effect, call_id=effect.call_id + _OF_NOBODY)
    return effect
