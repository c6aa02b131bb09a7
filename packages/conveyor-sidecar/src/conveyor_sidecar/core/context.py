"""What all parts of one engine share: numbers, the present, and where effects go.

The parts change their own state when something happens and `touch` themselves; the engine then
settles every part that was touched, until nothing is left to do. So each consequence (calls to
start, frames to send, credit to renew, acknowledgements to flush) is worked out at one place, in
`settle`, however it came about.

Words for peers are gathered per link and leave as one bundle at the end of the turn, or with the
records that leave before it (`EngineContext.records_first`); those for the sidecar's own lanes are
handled within the turn.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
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
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.options import EngineOptions, RandomSource
from conveyor_sidecar.core.source.partition import ResumePoint
from conveyor_sidecar.core.stage.service_process import Process
from conveyor_sidecar.core.stage.suspects import Suspects
from conveyor_sidecar.core.table import InstanceKey, PartitionKey, Stage
from conveyor_sidecar.core.timers import Timers

K = TypeVar("K")

LOCAL = "local"
"""The link of lanes that begin and end on this sidecar."""

BUNDLE_BYTES = 1024 * 1024
"""Bytes of bodies after which a bundle leaves before the end of the turn."""

_LINGER_TIMES = 8
"""Where the processor is short something that is not full waits so many times as long."""

FORMER_MAX = 256
"""Stages, edges and processes that are there no more and are remembered, of each kind."""


class FastPathMismatchError(AssertionError):
    """A record has left by `fast_path` on a way that the engine has not chosen: a mistake of ours.

    Nobody may go on from there. What is under way is still with its senders.
    """

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{problem}. This is a mistake of Conveyor: please report it. If it comes again, set"
            " CONVEYOR_DATA_PLANE__FAST_PATH=false"
        )


class EngineContext:
    """The shared state of one engine."""

    def __init__(self, options: EngineOptions, chance: RandomSource) -> None:
        self.options = options
        self.chance = chance
        self.now_ms = 0
        self.reads_no_more = False
        """Sources have stopped; what others send is taken as ever."""
        self.draining = False
        self.closing = False
        """No call begins any more."""
        self.processor_is_short = False
        """This process wants most of a processor, so that everybody may have to wait for it."""
        self.timers = Timers()
        self.budget = Budget(
            options.records_max, options.retained_bytes_max, options.backpressure_threshold
        )
        self.stages: dict[tuple[str, str], StageCounters] = {}
        self.edges: dict[tuple[str, str], EdgeAccount] = {}
        self.processes: dict[str, Process] = {}
        self.suspects = Suspects()
        self.numbers = count(1)
        self.lane_numbers = count(1)
        self.callers: dict[int, Caller] = {}
        """Who waits for which call."""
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
        """What has left and is still to be wanted in this turn, see `fast_path`."""

    def linger_ms(self, open_records: int) -> int:
        """How long a frame or a call that is not full waits for more records, after the last one.

        Args:
            open_records: How many are under way there.
        """
        linger_ms = self.options.linger_ms
        return linger_ms * _LINGER_TIMES if self.saves_turns(open_records) else linger_ms

    def saves_turns(self, open_records: int) -> bool:
        """Whether fewer and larger messages are worth a wait, even for somebody who has nothing.

        They are where much is under way and the processor is short.

        Args:
            open_records: How many are under way there.
        """
        return self.processor_is_short and open_records >= self.options.busy_records

    def records_max(self, stage: Stage) -> int:
        """How many records may be un-ended at one instance of a stage."""
        options = self.options
        if stage.spills:
            return max(options.stage_records_max, options.records_max // 2)
        return options.stage_records_max

    def counters(self, instance: InstanceKey) -> StageCounters:
        """The counters of an instance's stage."""
        place = instance.pipeline, instance.stage
        found = self.stages.get(place)
        if found is None:
            found = self.stages[place] = StageCounters()
        return found

    def edge_account(self, pipeline: str, edge: str) -> EdgeAccount:
        """What the ended lanes of an edge come to."""
        return self.edges.setdefault((pipeline, edge), EdgeAccount())

    def process(self, name: str) -> Process:
        """The service process of this name."""
        found = self.processes.get(name)
        if found is None:
            found = self.processes[name] = Process(self.touch)
        return found

    def forget_pipelines(self, present: Container[str]) -> None:
        """Keep few counts of pipelines that are not among these; the oldest go first."""
        _forget(self.stages, lambda place: place[0] in present)
        _forget(self.edges, lambda place: place[0] in present)

    def forget_partitions(self, owned: Mapping[PartitionKey, int]) -> None:
        """Forget where partitions were left off that can never be read on under the same term."""
        self.left_off = {
            key: left for key, left in self.left_off.items() if owned.get(key) == left.term
        }

    def forget_processes(self, present: Container[str]) -> None:
        """Keep few processes that are not among these; the oldest go first."""
        _forget(self.processes, lambda name: name in present)

    def touch(self, part: Part) -> None:
        """Settle `part` before this turn ends."""
        self.touched[part] = None

    def touch_later(self, part: Part) -> None:
        """Settle `part` before this turn ends, and after what this sidecar says to itself."""
        self.touched_later[part] = None

    def emit(self, effect: Effect) -> None:
        """Have something done."""
        self._effects.append(effect)

    @property
    def may_leave_early(self) -> bool:
        """Whether nothing else is to be done or said before what comes now."""
        ready = self.options.fast_path and self.perform_now is not None
        return ready and not (self.touched or self._bundles)

    def leave_early(self, effect: CallService | SendLaneMessage) -> None:
        """Have the only record of this turn leave, before the engine finds out that it has to."""
        assert self.perform_now is not None
        self.left_early = effect
        self.perform_now([effect])

    def call_number(self, instance: InstanceKey) -> int:
        """The number of the next call of an instance."""
        early = self.left_early
        if isinstance(early, CallService) and early.instance == instance:
            return early.call_id
        return next(self.numbers)

    def call(self, effect: CallService) -> None:
        """Have a service called."""
        early = self.left_early
        if isinstance(early, CallService) and early.instance == effect.instance:
            self._compare(early, effect)
            return
        self._effects.append(effect)
        self._records_leave = True

    def note(self, text: str, problem: bool = True, **fields: str | int) -> None:
        """Leave a word for an operator."""
        self._effects.append(Note(problem, text, fields))

    def end_push(self, push: int, dead_lettered: tuple[int, ...], outcome_unknown: bool) -> None:
        """Acknowledge a pushed batch; see `PushEnded`."""
        self._effects.append(PushEnded(push, dead_lettered, outcome_unknown))

    def return_pushes(self, pushes: Iterable[int]) -> None:
        """Say that pushed batches are not in custody here any more."""
        self._effects.extend([PushReturned(push) for push in pushes])

    def bundle(self, link: str) -> LaneMessage:
        """The bundle that will leave on `link`."""
        found = self._bundles.get(link)
        if found is None:
            found = self._bundles[link] = LaneMessage()
        return found

    def has_bundle(self, link: str) -> bool:
        """Whether something leaves on `link` in this turn anyway."""
        return link in self._bundles

    def send_frame(self, link: str, frame: Frame) -> None:
        """Put a frame into the bundle of `link`; a large bundle leaves at once."""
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
        """Have the records leave that this turn sends or calls with, before it goes on.

        What follows keeps accounts, which nobody waits for. Where the processor is short all leaves
        together, in fewer messages.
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
            raise FastPathMismatchError(f"{early} has left early, and was to be {wanted}")

    def take_local(self) -> LaneMessage | None:
        """Take what was said on the sidecar's own lanes."""
        self._bundle_bytes.pop(LOCAL, None)
        return self._bundles.pop(LOCAL, None)

    def drop_bundle(self, link: str) -> None:
        """The link is gone: what was to leave on it goes nowhere."""
        self._bundles.pop(link, None)
        self._bundle_bytes.pop(link, None)

    def take_effects(self) -> list[Effect]:
        """Take the effects of this turn, the bundles last."""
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
