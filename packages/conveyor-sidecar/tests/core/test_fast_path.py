"""Only a record that arrives alone is dispatched before the engine's bookkeeping."""

from __future__ import annotations

import pytest

from conveyor_sidecar.core.context import FastPathMismatchError
from conveyor_sidecar.core.effects import CallService, Effect, SendLaneMessage
from conveyor_sidecar.core.events import CallFinished
from conveyor_sidecar.core.fast_path import FastPath
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.harness import Harness, outputs_of

MINE = SourcePartition("src", 0, "0", term=5)


class Departures(Harness):
    """A harness that records the effects dispatched during a turn.

    Attributes:
        left: The effects dispatched during the last turn.
        early: Those that were dispatched before the bookkeeping changed.
    """

    def __init__(self, **options: int) -> None:
        super().__init__(**options)
        self.left: list[Effect] = []
        self.early: list[Effect] = []
        self._before = self._accounts()
        self.engine.perform_now = self._leave

    def begin(self) -> None:
        """Start the next turn."""
        self.left, self.early, self._before = [], [], self._accounts()

    def _leave(self, effects: list[Effect]) -> None:
        self.left += effects
        if self._accounts() == self._before:
            self.early += effects

    def _accounts(self) -> tuple[int, ...]:
        held = self.engine.statistics()
        sent = sum(account.sent for account in held.edges.values())
        return held.records, held.bytes, held.calls, sent


def near(**options: int) -> tuple[Departures, str]:
    """Return a sidecar with a source and a transform, and the link to their remote consumer."""
    bench = Departures(**options)
    bench.services_up("src", "t")
    bench.table("src>t>k", {"src": "me", "t": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    link = bench.link_up()
    bench.begin()
    return bench, link


def test_a_lone_record_passes_a_sidecar_before_its_accounts() -> None:
    bench, link = near()
    bench.read("a")
    (call,) = bench.early
    assert isinstance(call, CallService)
    assert call.frame.body == b"a"
    assert bench.left == [call]
    assert not bench.got(CallService)

    bench.begin()
    bench.do(CallFinished(call.call_id, outputs_of(("A", 0))))
    (sent,) = bench.early
    assert isinstance(sent, SendLaneMessage)
    assert (sent.link, [frame.body for frame in sent.message.data]) == (link, [b"A"])
    assert bench.left == [sent]
    assert not bench.said(link).data
    assert bench.engine.statistics().edges["p", "t>k"].sent == 1


def test_the_way_can_be_closed() -> None:
    """With the fast path disabled, a record leaves in the same turn, after the bookkeeping."""
    bench, _ = near(fast_path=False)
    bench.read("a")
    assert not bench.early
    assert [type(effect) for effect in bench.left] == [CallService]


def test_a_sink_is_called_before_the_accounts_with_what_it_has_not_seen() -> None:
    bench = Departures()
    bench.services_up("k")
    bench.table("src>k", {"src": "other", "k": "me"})
    bench.hello("src>k")
    # The first record of an unknown origin does not take the fast path.
    for sequence, early in ((1, False), (2, True), (3, True)):
        bench.begin()
        bench.frame(sequence, "a", offsets=(sequence,))
        (call,) = bench.left
        assert isinstance(call, CallService)
        assert bool(bench.early) is early
        bench.do(CallFinished(call.call_id, None))
    bench.begin()
    bench.frame(4, "a", offsets=(3,))
    assert not bench.left
    assert not bench.got(CallService)


def test_what_does_not_come_alone_leaves_after_the_accounts() -> None:
    bench, _ = near()
    bench.read("a", "b")
    assert bench.left
    assert not bench.early


def test_behind_many_that_have_not_ended_a_record_waits_as_long_as_others() -> None:
    """Behind many records in flight, a record lingers as usual, and longer if CPU is scarce."""
    bench, link = near(busy_records=8)
    bench.engine.processor_is_short = True
    for outputs, sent in (("ABCDEFGHI", True), ("J", False)):
        bench.now_ms += 10
        bench.begin()
        bench.read("a")
        (call,) = bench.early
        assert isinstance(call, CallService)
        bench.begin()
        bench.do(CallFinished(call.call_id, outputs_of(*[(name, 0) for name in outputs])))
        assert not bench.early
        assert bool(bench.said(link).data) is sent


@pytest.mark.parametrize("busy_records", [1, 2])
def test_where_much_waits_for_the_processor_nothing_leaves_early(busy_records: int) -> None:
    bench, _ = near(busy_records=busy_records)
    bench.engine.processor_is_short = True
    bench.read("a")
    assert bool(bench.early) is (busy_records > 1)


@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_record_that_has_left_on_a_wrong_way_ends_the_engine(
    names: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A fast-path mismatch stops the engine; the senders still retain the record."""
    bench, _ = near()
    bench.read("x")
    (wrong,) = bench.early
    monkeypatch.setattr(FastPath, "look", lambda self, event: wrong)
    with pytest.raises(FastPathMismatchError, match="the fast path performed"):
        bench.read(*names)
