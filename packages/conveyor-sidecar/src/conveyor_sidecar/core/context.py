"""The state shared by all parts of an engine: counters, the time, and pending effects.

When an event changes a part's state, the part calls `touch` on itself. The engine then settles
every touched part until no work is left. All consequences (starting calls, sending frames, renewing
credit, flushing acknowledgements) are thus computed in one place, `settle`, whatever caused them.

Messages for peers are collected per link and sent as one bundle at the end of the turn, or together
with records that are sent earlier (`EngineContext.records_first`). Messages on the sidecar's own
lanes are handled within the turn.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import Any, TypeVar

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.account.budget import Budget
from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.account.statistics import StageCounters
from conveyor_sidecar.core.callbacks import Caller, Part, Spiller
from conveyor_sidecar.core.effects import (
    CallService,
    Effect,
    Note,
    PushEnded,
    PushReturned,
    SendLaneMessage,
)
from conveyor_sidecar.core.journal.journal import Journal
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.options import EngineOptions, RandomSource
from conveyor_sidecar.core.protection.evidence import Evidence
from conveyor_sidecar.core.protection.outage import Outage
from conveyor_sidecar.core.source.partition import ResumePoint
from conveyor_sidecar.core.stage.service_process import Process
from conveyor_sidecar.core.stage.suspects import Suspects
from conveyor_sidecar.core.table import NO_CUTS, InstanceKey, PartitionKey, Stage
from conveyor_sidecar.core.timers import Timers

K = TypeVar("K")

LOCAL = "local"
"""The link of lanes whose producer and consumer are both on this sidecar."""

BUNDLE_BYTES = 1024 * 1024
"""A bundle with this many body bytes is sent before the end of the turn."""

_NO_TERM = -1
_FORMER_PARTITIONS_MAX = 4_096
"""How many partitions keep their watermarks here while they are paused or assigned elsewhere."""

_LINGER_TIMES = 8
"""The factor by which the linger time grows when the process is CPU-bound."""

FORMER_MAX = 256
"""How many removed stages, edges and processes are still tracked, of each kind."""


class FastPathMismatchError(AssertionError):
    """The fast path sent a record somewhere that the engine did not choose, which is a bug.

    The process must exit. Senders still retain the records in flight.
    """

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{problem}. This is a bug in Conveyor; please report it. If it recurs, set "
            "CONVEYOR_DATA_PLANE__FAST_PATH=false"
        )


class EngineContext:
    """The shared state of one engine."""

    def __init__(self, options: EngineOptions, chance: RandomSource) -> None:
        self.options = options
        self.chance = chance
        self.now_ms = 0
        self.reads_no_more = False
        """Whether sources have stopped. Records from other sidecars are still accepted."""
        self.draining = False
        self.closing = False
        """Whether starting new calls is forbidden."""
        self.processor_is_short = False
        """Whether this process needs most of a CPU core, and so is probably the bottleneck."""
        self.timers = Timers()
        self.budget = Budget(
            options.records_max, options.retained_bytes_max, options.backpressure_threshold
        )
        self.stages: dict[tuple[str, str], StageCounters] = {}
        self.edges: dict[tuple[str, str], EdgeAccount] = {}
        self.processes: dict[str, Process] = {}
        self.suspects = Suspects()
        self.suspended_breakers: dict[InstanceKey, tuple[Evidence, Outage | None]] = {}
        self.journal = Journal(options.journal_bytes)
        self.numbers = count(1)
        self.lane_numbers = count(1)
        self.callers: dict[int, Caller] = {}
        """The caller of each call in flight, by call ID."""
        self.spills: dict[int, Spiller] = {}
        self.spills_refused: dict[tuple[InstanceKey, str], str] = {}
        self.touched: dict[Part, None] = {}
        self.touched_later: dict[Part, None] = {}
        self.starved: dict[Part, None] = {}
        self.left_off: dict[PartitionKey, ResumePoint] = {}
        self.watermarks: dict[InstanceKey, int | None] = {}
        self.fenced: list[tuple[InstanceKey, int]] = []
        self._effects: list[Effect] = []
        self._bundles: dict[str, LaneMessage] = {}
        self._bundle_bytes: dict[str, int] = {}
        self.perform_now: Callable[[list[Effect]], None] | None = None
        """See `Engine.perform_now`."""
        self._records_leave = False
        self.left_early: CallService | SendLaneMessage | None = None
        """The effect that `fast_path` performed early and that the engine must produce in this
        turn.
        """

    def linger_ms(self, open_records: int) -> int:
        """Return how long after the previous one a partial frame or call waits for records.

        Args:
            open_records: The number of records in flight to that destination.
        """
        linger_ms = self.options.linger_ms
        return linger_ms * _LINGER_TIMES if self.saves_turns(open_records) else linger_ms

    def saves_turns(self, open_records: int) -> bool:
        """Return whether to wait for larger messages even if the destination is idle.

        That pays off when many records are in flight and the process is CPU-bound.

        Args:
            open_records: The number of records in flight to that destination.
        """
        return self.processor_is_short and open_records >= self.options.busy_records

    def records_max(self, stage: Stage) -> int:
        """Return the limit on unacknowledged records at one instance of a stage."""
        options = self.options
        if stage.spills:
            return max(options.stage_records_max, options.records_max // 2)
        return options.stage_records_max

    def counters(self, instance: InstanceKey) -> StageCounters:
        """Return the counters of an instance's stage."""
        place = instance.pipeline, instance.stage
        found = self.stages.get(place)
        if found is None:
            found = self.stages[place] = StageCounters()
        return found

    def edge_account(self, pipeline: str, edge: str) -> EdgeAccount:
        """Return the totals of an edge's closed lanes."""
        return self.edges.setdefault((pipeline, edge), EdgeAccount())

    def process(self, name: str) -> Process:
        """Return the state of the service process with this name."""
        found = self.processes.get(name)
        if found is None:
            found = self.processes[name] = Process(self.touch)
        return found

    def forget_pipelines(self, present: Container[str]) -> None:
        """Drop the oldest counters of absent pipelines, keeping `FORMER_MAX`."""
        _forget(self.stages, lambda place: place[0] in present)
        _forget(self.edges, lambda place: place[0] in present)

    def forget_partitions(self, owned: Mapping[PartitionKey, int]) -> None:
        """Keep only the watermarks of partitions that are no longer owned under that term."""
        for key, left in list(self.left_off.items()):
            if left.term not in (owned.get(key), _NO_TERM):
                del self.left_off[key]  # Moves it to the end, so that the oldest are dropped.
                self.left_off[key] = replace(left, term=_NO_TERM, cut_plan=NO_CUTS)
        former = [key for key, left in self.left_off.items() if left.term == _NO_TERM]
        for key in former[:-_FORMER_PARTITIONS_MAX]:
            del self.left_off[key]

    def forget_processes(self, present: Container[str]) -> None:
        """Drop the oldest absent processes, keeping `FORMER_MAX`."""
        _forget(self.processes, lambda name: name in present)

    def touch(self, part: Part) -> None:
        """Settle `part` before this turn ends."""
        self.touched[part] = None

    def touch_later(self, part: Part) -> None:
        """Settle `part` in this turn, after the messages on local lanes have been handled."""
        self.touched_later[part] = None

    def emit(self, effect: Effect) -> None:
        """Queue an effect."""
        self._effects.append(effect)

    @property
    def may_leave_early(self) -> bool:
        """Whether the fast path may be used, which requires that no other work is pending."""
        ready = self.options.fast_path and self.perform_now is not None
        return ready and not (self.touched or self._bundles)

    def leave_early(self, effect: CallService | SendLaneMessage) -> None:
        """Send this turn's only record now, before the engine has computed that effect."""
        assert self.perform_now is not None
        self.left_early = effect
        self.perform_now([effect])

    def call_number(self, instance: InstanceKey) -> int:
        """Return the ID of an instance's next call."""
        early = self.left_early
        if isinstance(early, CallService) and early.instance == instance:
            return early.call_id
        return next(self.numbers)

    def call(self, effect: CallService) -> None:
        """Queue a service call, unless the fast path has already made it."""
        early = self.left_early
        if isinstance(early, CallService) and early.instance == effect.instance:
            self._compare(early, effect)
            return
        self._effects.append(effect)
        self._records_leave = True

    def note(self, text: str, problem: bool = True, **fields: str | int) -> None:
        """Queue a log message for the operator."""
        self._effects.append(Note(problem, text, fields))

    def end_push(self, push: int, dead_lettered: tuple[int, ...], outcome_unknown: bool) -> None:
        """Acknowledge a pushed batch; see `PushEnded`."""
        self._effects.append(PushEnded(push, dead_lettered, outcome_unknown))

    def return_pushes(self, pushes: Iterable[int]) -> None:
        """Return pushed batches that the engine no longer holds."""
        self._effects.extend([PushReturned(push) for push in pushes])

    def bundle(self, link: str) -> LaneMessage:
        """Return the pending bundle for `link`, creating it if necessary."""
        found = self._bundles.get(link)
        if found is None:
            found = self._bundles[link] = LaneMessage()
        return found

    def has_bundle(self, link: str) -> bool:
        """Return whether this turn already has a bundle for `link`."""
        return link in self._bundles

    def send_frame(self, link: str, frame: Frame) -> None:
        """Add a frame to the bundle for `link`, and send the bundle if it is large."""
        early = self.left_early
        if isinstance(early, SendLaneMessage) and (link, frame.lane) == (
            early.link,
            early.message.data[0].lane,
        ):
            self._compare(early, SendLaneMessage(link, LaneMessage(data=[frame])))
            return
        self.bundle(link).data.append(frame)
        self._records_leave = self._records_leave or link != LOCAL
        size = self._bundle_bytes.get(link, 0) + len(frame.body)
        if size >= BUNDLE_BYTES and link != LOCAL:
            self._effects.append(SendLaneMessage(link, self._bundles.pop(link)))
            size = 0
        self._bundle_bytes[link] = size

    def records_first(self) -> None:
        """Perform this turn's pending sends and calls now, before the turn continues.

        The rest of the turn is bookkeeping that the records need not wait for. A CPU-bound process
        skips this and sends everything together, in fewer messages.
        """
        if not self._records_leave:
            return
        self._records_leave = False
        if self.perform_now is None or self.processor_is_short:
            return
        local = self._bundles.pop(LOCAL, None)
        effects = self.take_effects()
        if local is not None:
            self._bundles[LOCAL] = local
        self.perform_now(effects)

    def _compare(self, early: object, wanted: CallService | SendLaneMessage) -> None:
        self.left_early = None
        if early != wanted:
            raise FastPathMismatchError(
                f"the fast path performed {early}, but the engine chose {wanted}"
            )

    def take_local(self) -> LaneMessage | None:
        """Take the pending bundle of the sidecar's own lanes."""
        self._bundle_bytes.pop(LOCAL, None)
        return self._bundles.pop(LOCAL, None)

    def drop_bundle(self, link: str) -> None:
        """Discard the pending bundle of a link that has closed."""
        self._bundles.pop(link, None)
        self._bundle_bytes.pop(link, None)

    def take_effects(self) -> list[Effect]:
        """Take this turn's effects, with the bundles last."""
        effects, self._effects = self._effects, []
        for link, message in self._bundles.items():
            effects.append(SendLaneMessage(link, message))
        self._bundles.clear()
        self._bundle_bytes.clear()
        return effects


def _forget(known: dict[K, Any], present: Callable[[K], bool]) -> None:
    former = [key for key in known if not present(key)]
    for key in former[:-FORMER_MAX]:
        del known[key]
