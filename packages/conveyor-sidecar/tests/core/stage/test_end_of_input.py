"""At the end of input, the engine asks a stage to flush until it emits nothing."""

from dataclasses import replace
from random import Random

import pytest

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US, without_end_of_input
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.wire import closed_pb2
from conveyor_sidecar.core.effects import (
    CallService,
    CommitPositions,
    InstanceReleased,
    PositionCommit,
    StoreDeadLetter,
)
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    Outputs,
    PositionRefusal,
    PositionsCommitted,
    ServiceUp,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import PartitionKey, SourcePartition
from sidecar_harness.harness import PIPELINE, Harness, outputs_of

KEY = PartitionKey(PIPELINE, "t", "0")
NOTHING = Outputs(b"", b"", [])


def asked(**end: object) -> Harness:
    """Return a sidecar with a transform whose sources have finished, and a remote consumer."""
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/t", 1, transactional=True))
    given = SourcePartition("t", 0, "0", **{"term": 5, **end})
    bench.table("src>t>k", {"t": "me", "k": "other"}, partitions=(given,))
    return bench


def test_it_is_asked_until_nothing_comes_and_then_the_end_is_committed() -> None:
    """Each flush call waits until the earlier outputs are acknowledged; then the end commits."""
    bench = asked()
    first = bench.one(CallService)
    (record,) = closed_pb2.RecordRun.FromString(first.frame.body).records
    assert without_end_of_input(record.SerializeToString()) == b""
    assert first.frame.origins == (Origin(PIPELINE, "t", "0"),)
    link = bench.link_up()
    bench.do(CallFinished(first.call_id, outputs_of(("a", 0), ("b", 0))))
    assert not bench.got(CallService)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    second = bench.one(CallService)
    assert (list(second.frame.offsets), second.stable) == ([1], [0])
    commit = bench.one(CommitPositions)
    assert commit.positions == (PositionCommit(KEY, 5, 1, bytes([0] * 7 + [1]), False),)
    bench.do(PositionsCommitted(commit.request_id))
    bench.do(CallFinished(second.call_id, NOTHING))
    last = bench.one(CallService)
    assert (list(last.frame.offsets), last.stable) == ([2], [1])  # This is the committed position.
    bench.do(CallFinished(last.call_id, NOTHING))
    assert bench.one(CommitPositions).positions[0].finished
    assert not bench.got(CallService)


def test_a_sink_is_asked_until_it_succeeds_and_has_then_written_nothing_more() -> None:
    """Even a rejection is retried, and the end is committed only after the success."""
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/k", 1))
    bench.table("src>k", {"k": "me"}, partitions=(SourcePartition("k", 0, "0", term=5),))
    rejected = (Failure(0, FailureKind.REJECT, "cannot close the file"),)
    bench.do(CallFinished(bench.one(CallService).call_id, None, rejected))
    assert not bench.got(CommitPositions) + bench.got(StoreDeadLetter)
    bench.do(Tick(), after_ms=60_000)
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.one(CommitPositions).positions[0].finished
    counters = bench.engine.statistics().stages[PIPELINE, "k"]
    assert (counters.written, counters.settled) == (0, counters.received)


def test_where_nothing_is_left_one_question_is_enough() -> None:
    """A stage with nothing to flush is called only once."""
    bench = asked()
    bench.do(CallFinished(bench.one(CallService).call_id, NOTHING))
    assert bench.one(CommitPositions).positions[0].finished


def test_a_service_that_fails_is_asked_until_it_is_fixed() -> None:
    """A failed flush is retried forever, because dead-lettering it would lose the other windows."""
    bench = asked()
    for kind in (FailureKind.RETRY, FailureKind.REJECT, None) * 3:
        call = bench.one(CallService)
        assert list(call.frame.offsets) == [0]
        if kind is None:
            bench.do(CallFailed(call.call_id, CallFailureKind.ERROR, "broken"))
        else:
            bench.do(CallFinished(call.call_id, NOTHING, (Failure(0, kind, "broken"),)))
        bench.do(Tick(), after_ms=60_000)
        assert not (bench.got(StoreDeadLetter) or bench.got(CommitPositions))
    bench.do(CallFinished(bench.one(CallService).call_id, NOTHING))
    assert bench.one(CommitPositions).positions[0].finished


def test_the_next_owner_asks_the_same_again() -> None:
    """A new owner repeats the flush from the committed position, and stops if it is fenced."""
    bench = asked(next_ordinal=3, from_start=False, resume=b"3", term=7)
    call = bench.one(CallService)
    assert (list(call.frame.offsets), call.frame.origins[0].term) == ([3], 0)
    bench.do(CallFinished(call.call_id, NOTHING))
    call, commit = bench.one(CallService), bench.one(CommitPositions)
    bench.do(PositionsCommitted(commit.request_id, (PositionRefusal(KEY, 8),)))
    bench.do(CallFinished(call.call_id, NOTHING))
    bench.do(Tick(), after_ms=1_000)
    assert not (bench.got(CallService) or bench.got(CommitPositions))


@pytest.mark.parametrize("end", [{"finished": True}, {"draining": True}])
def test_nobody_is_asked_without_need(end: dict[str, bool]) -> None:
    """A finished or draining end causes no flush; records after a finished end are late."""
    bench = asked(**end)
    assert not bench.got(CallService)
    bench.hello("src>t")
    bench.frame(1, "a")
    wanted = HIGHEST_WATERMARK_US if "finished" in end else None
    assert bench.one(CallService).watermark_us == wanted


def test_what_is_given_out_is_open_until_it_is_committed() -> None:
    """A flush counts as open until it is committed, so a pause or deletion waits for it."""
    bench = asked()
    call, link = bench.one(CallService), bench.link_up()

    def held() -> tuple[int, int]:
        seen = bench.engine.statistics()
        assert seen.uncommitted == seen.open[PIPELINE, "t"].uncommitted
        return seen.open[PIPELINE, "t"].records, seen.uncommitted

    assert held() == (1, 0)
    given = SourcePartition("t", 0, "0", term=5, draining=True)
    bench.table("src>t>k", {"t": "me", "k": "other"}, revision=2, partitions=(given,))
    bench.do(CallFinished(call.call_id, outputs_of(("a", 0))))
    assert held() == (1, 0)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert held() == (0, 1)
    assert bench.engine.service_in_use("me/t")
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    assert held() == (0, 0)
    assert not bench.got(CallService)
    assert not bench.engine.service_in_use("me/t")


def test_an_instance_that_leaves_ends_what_it_was_asked_and_no_more() -> None:
    """A leaving instance finishes its current flush call, and leaves the rest to its successor."""
    bench = asked()
    call, link = bench.one(CallService), bench.link_up()
    table = bench.engine.table
    pipeline = table.pipelines[PIPELINE]
    (mine,) = (one for one in pipeline.instances if one.stage == "t")
    others = tuple(one for one in pipeline.instances if one is not mine)
    instances = (*others, replace(mine, leaving=True), replace(mine, index=1, sidecar_id="other"))
    left = replace(pipeline, instances=instances)
    bench.do(TableChanged(replace(table, revision=2, pipelines={PIPELINE: left})))
    bench.do(CallFinished(call.call_id, outputs_of(("a", 0))))
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    commit = bench.one(CommitPositions)
    assert not (bench.got(CallService) or bench.got(InstanceReleased))
    bench.do(PositionsCommitted(commit.request_id))
    assert bench.one(InstanceReleased).instance == (PIPELINE, "t", 0)


class Tables:
    """The state of a transactional transform, a sink and the routers, which survives crashes.

    Attributes:
        windows: The windows that are not yet emitted.
        written: The windows that reached the sink, by record ID.
        committed: The next ordinal of the end of input, and whether it is finished.
    """

    def __init__(self, windows: int) -> None:
        self.windows = list(range(windows))
        self.written: dict[bytes, str] = {}
        self.committed = 0, False
        self._answers: dict[int, list[str]] = {}
        self._handled: set[int] = set()

    def handle(self, call: CallService) -> Outputs:
        """Emit two more windows or repeat the stored ones, and prune those below the mark."""
        (number,), (below,) = call.frame.offsets, call.stable
        if number not in self._handled:
            self._handled.add(number)
            given, self.windows = self.windows[:2], self.windows[2:]
            self._answers[number] = [f"window {one}" for one in given]
        self._answers = {at: names for at, names in self._answers.items() if at >= below}
        return outputs_of(*[(name, 0) for name in self._answers.get(number, [])])

    def write(self, call: CallService) -> None:
        """Write records, and deduplicate them by record ID."""
        lineage, starts = call.frame.lineage(), call.frame.starts()
        for place in range(call.frame.count):
            name = call.frame.body[starts[place] : starts[place + 1]].decode()
            known = self.written.setdefault(lineage[16 * place : 16 * place + 16], name)
            assert known == name


@pytest.mark.parametrize("seed", range(60))
def test_each_window_is_written_once_whenever_the_sidecar_dies(seed: int) -> None:
    """Each window is written once, even if responses and commits are lost after taking effect."""
    chance = Random(seed)
    count, term = chance.randrange(9), 1
    tables = Tables(count)
    while not tables.committed[1]:
        term += 1
        bench = Harness(linger_ms=0)
        for stage in ("t", "k"):
            bench.do(ServiceUp(f"me/{stage}", 1, transactional=True))
        end = SourcePartition("t", 0, "0", term, next_ordinal=tables.committed[0])
        todo = bench.table("src>t>k", {"t": "me", "k": "me"}, partitions=(end,))
        for _ in range(chance.randint(1, 40)):
            if not todo:
                todo = bench.do(Tick(), after_ms=300)
                continue
            effect = todo.pop(0)
            is_lost = chance.random() < 0.1
            if isinstance(effect, CallService) and effect.instance.stage == "t":
                event = CallFinished(effect.call_id, tables.handle(effect))
            elif isinstance(effect, CallService):
                tables.write(effect)
                event = CallFinished(effect.call_id)
            elif isinstance(effect, CommitPositions):
                (position,) = effect.positions
                tables.committed = position.ordinal, position.finished
                event = PositionsCommitted(effect.request_id)
            else:
                continue
            if is_lost:
                break
            todo += bench.do(event)
    assert sorted(tables.written.values()) == [f"window {one}" for one in range(count)]
