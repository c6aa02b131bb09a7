"""Ordered links between simulated sidecars, with delays and failures.

A link delivers in order or breaks. Each end detects a break after its own delay. Messages in flight
may arrive until the receiver detects it, so messages on an old link can interleave with those on
its replacement, as with real sockets.

A lossy link removes a record or a whole frame and adjusts the counts and sequence numbers to hide
it. Only the lane's accounting can detect the loss.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.events import Event, LaneMessageReceived, LinkDown, LinkUp
from conveyor_sidecar.core.messages import LaneMessage
from sidecar_harness.world import World

Report = Callable[[Event], None]


class _End:
    """One end of a link: its receiver, its ID and the messages in flight to it."""

    def __init__(self, link: str, report: Report) -> None:
        self.link = link
        self.report = report
        self.open = True
        self.arrives_ms = 0
        self.whispered_ms = 0
        self.swallowed: dict[int, int] = {}


class SimLink:
    """One connected link."""

    def __init__(self, near: _End, far: _End) -> None:
        self.near = near
        self.far = far
        self.broken = False

    def end(self, link: str) -> _End | None:
        """The end that has this id."""
        return next((end for end in (self.near, self.far) if end.link == link), None)

    def other(self, end: _End) -> _End:
        """The opposite end."""
        return self.far if end is self.near else self.near


class Network:
    """All links of a world.

    Args:
        world: The clock.
        latency_ms: The maximum latency of a message.
        repeats: The fraction of messages that are duplicated.

    Attributes:
        losses: The fraction of frames that lose a record or are lost.
        lost: The number of such frames so far.
    """

    def __init__(self, world: World, latency_ms: int, repeats: float) -> None:
        self._world = world
        self._latency_ms = latency_ms
        self.repeats = repeats
        self.losses = 0.0
        self.lost = 0
        self.links: list[SimLink] = []

    def connect(self, link: str, report: Report, far: Report) -> None:
        """Connect two ends and report `LinkUp` to the opener."""
        number = self._world.happened
        made = SimLink(_End(link, report), _End(f"from:{link}:{number}", far))
        self.links.append(made)
        report(LinkUp(link))

    def send(self, report: Report, link: str, message: LaneMessage) -> None:
        """Send a message from the end that `report` has under this id."""
        for candidate in self.links:
            end = candidate.end(link)
            if end is not None and end.report is report and not candidate.broken:
                if is_whisper(message):
                    self._whisper(candidate.other(end), message)
                else:
                    self._deliver(candidate.other(end), message)
                return

    def close(self, report: Report, link: str) -> None:
        """Close one end and notify the other."""
        for candidate in self.links:
            end = candidate.end(link)
            if end is not None and end.report is report and end.open:
                end.open = False
                self.cut(candidate)
                return

    def cut(self, link: SimLink, gone: bool = False) -> None:
        """Break a link and notify each end after its own delay."""
        if link.broken:
            return
        link.broken = True
        self.links.remove(link)
        for end in (link.near, link.far):
            wait = self._world.chance.choice((0, self._latency_ms, 5 * self._latency_ms, 400))
            self._world.after(wait, self._downer(end, gone))

    def cut_all(self, report: Report) -> None:
        """Break all links of a process."""
        for link in list(self.links):
            for end in (link.near, link.far):
                if end.report is report:
                    end.open = False
                    self.cut(link, gone=True)

    def _tamper(self, end: _End, frames: list[Frame]) -> list[Frame]:
        """Return the frames that survive a lossy link."""
        left: list[Frame] = []
        for frame in frames:
            if self._world.odds(self.losses):
                self.lost += 1
                self._world.say(f"{end.link} loses of frame {frame.sequence}, lane {frame.lane}")
                if frame.count == 1 or self._world.odds(0.3):
                    end.swallowed[frame.lane] = end.swallowed.get(frame.lane, 0) + 1
                    continue
                gone = self._world.chance.randrange(frame.count)
                frame = frame.select([n for n in range(frame.count) if n != gone])  # noqa: PLW2901
            gap = end.swallowed.get(frame.lane, 0)
            left.append(replace(frame, sequence=frame.sequence - gap) if gap else frame)
        return left

    def _downer(self, end: _End, gone: bool) -> Callable[[], None]:
        def down() -> None:
            if end.open:
                end.open = False
                end.report(LinkDown(end.link, gone, "cut"))

        return down

    def _whisper(self, end: _End, message: LaneMessage) -> None:
        """Deliver watermarks out of band, so that other messages may overtake them."""
        wait = self._world.asides.randint(0, self._latency_ms)
        end.whispered_ms = max(end.whispered_ms, end.arrives_ms, self._world.now_ms + wait)

        def arrive() -> None:
            if end.open:
                end.report(LaneMessageReceived(end.link, message))

        self._world.after(end.whispered_ms - self._world.now_ms, arrive)

    def _deliver(self, end: _End, message: LaneMessage) -> None:
        if self.losses or end.swallowed:
            message = replace(message, data=self._tamper(end, message.data))
        times = 2 if self._world.odds(self.repeats) else 1
        for _ in range(times):
            wait = self._world.chance.randint(0, self._latency_ms)
            end.arrives_ms = max(end.arrives_ms, self._world.now_ms + wait)
            copy = _copy(message)

            def arrive(copy: LaneMessage = copy) -> None:
                if end.open:
                    end.report(LaneMessageReceived(end.link, copy))

            self._world.after(end.arrives_ms - self._world.now_ms, arrive)


def is_whisper(message: LaneMessage) -> bool:
    """Whether a message has watermarks and nothing else."""
    return message == LaneMessage(watermarks=message.watermarks)


def _copy(message: LaneMessage) -> LaneMessage:
    """Copy a message so that the receiver shares no mutable data with the sender."""
    return replace(
        message,
        hello=deepcopy(message.hello),
        hello_ack=deepcopy(message.hello_ack),
        fenced=list(message.fenced),
        credits=list(message.credits),
        accounts=list(message.accounts),
        done=list(message.done),
        stable=list(message.stable),
        commit_marks=list(message.commit_marks),
        barriers=list(message.barriers),
        barriers_passed=list(message.barriers_passed),
        watermarks=list(message.watermarks),
        data=list(message.data),
        ends=list(message.ends),
    )
