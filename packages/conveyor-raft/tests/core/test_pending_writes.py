import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.pending_writes import PendingWrites
from conveyor_raft.core.types import EntryKind, HardState
from conveyor_raft.errors import InvariantViolation


def test_nothing_pending_is_no_write():
    ledger = PendingWrites(3)
    assert ledger.take_write(3) is None
    assert ledger.barrier() == ledger.term_barrier() == 0
    assert ledger.durable_index == 3


def test_changes_gather_in_one_write(frame):
    """Pending changes are combined in one write, for which dependent messages wait."""
    ledger = PendingWrites(0)
    ledger.set_hard_state(HardState(2, None))
    ledger.append(frame(1, 2))
    ledger.set_hard_state(HardState(3, 1))
    assert (ledger.barrier(), ledger.term_barrier()) == (1, 1)
    write = ledger.take_write(1)
    assert write == (1, HardState(3, 1), None, None, (frame(1, 2),))
    assert ledger.barrier() == 1
    ledger.append(frame(2, 3))
    assert (ledger.barrier(), ledger.term_barrier()) == (2, 1)
    ledger.written(1)
    assert (ledger.durable_index, ledger.barrier(), ledger.term_barrier()) == (1, 2, 0)


def test_a_late_completion_speaks_of_its_own_entries(frame):
    """Completing the write of a truncated entry does not make its replacement durable."""
    ledger = PendingWrites(10)
    ledger.append(frame(11, 1, "a", "b"))
    ledger.take_write(12)
    ledger.truncate_from(12)
    ledger.append(frame(12, 2, "other"))
    second = ledger.take_write(12)
    ledger.written(1)
    assert ledger.durable_index == 11
    assert second.truncate_from == 12
    ledger.written(2)
    assert ledger.durable_index == 12


def test_completions_may_skip_and_repeat(frame):
    """A newer completion covers the older ones; an older one that comes later changes nothing."""
    ledger = PendingWrites(0)
    for index in (1, 2, 3):
        ledger.append(frame(index, 1))
        ledger.take_write(index)
    ledger.written(2)
    assert ledger.durable_index == 2
    ledger.written(1)
    assert ledger.durable_index == 2
    assert not ledger.is_durable(3)
    ledger.written(3)
    assert ledger.durable_index == 3
    with pytest.raises(InvariantViolation, match="write 4"):
        ledger.written(4)


def test_what_never_reached_the_disk_needs_no_deletion(frame):
    """Pending frames are truncated in memory, and the disk only for entries it may hold."""
    ledger = PendingWrites(5)
    ledger.append(frame(6, 1, "a", "b", "c"))
    ledger.truncate_from(8)
    assert ledger.take_write(7) == (1, None, None, None, (frame(6, 1, "a", "b"),))
    ledger.append(frame(8, 1))
    ledger.truncate_from(7)
    ledger.truncate_from(6)
    ledger.append(frame(6, 2))
    assert ledger.take_write(6) == (2, None, None, 6, (frame(6, 2),))


def test_an_installed_snapshot_drops_the_log(frame, membership):
    """One write holds the snapshot and the deletion of all that it replaces."""
    meta = SnapshotMeta(9, 3, 0, membership(3))
    ledger = PendingWrites(4)
    ledger.append(frame(5, 1))
    ledger.install(meta)
    assert ledger.durable_index == 0
    assert ledger.take_write(9) == (1, None, meta, 1, ())
    ledger.written(1)
    assert ledger.durable_index == 9


class Disk:
    """A model disk that completes writes atomically and in order."""

    def __init__(self):
        self.entries = {}
        self.pending = []

    def complete(self):
        write = self.pending.pop(0)
        if write.truncate_from is not None:
            self.entries = {i: e for i, e in self.entries.items() if i < write.truncate_from}
        for frame in write.frames:
            for entry in frame.entries():
                assert entry.index == len(self.entries) + 1
                self.entries[entry.index] = entry.payload
        return write.write_id


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(1, 3)),
        st.tuples(st.just("cut"), st.integers(1, 12)),
        st.tuples(st.just("take"), st.just(0)),
        st.tuples(st.just("complete"), st.integers(1, 3)),
        st.tuples(st.just("tell"), st.integers(0, 3)),
    ),
    max_size=60,
)


@given(STEPS)
def test_what_counts_as_durable_is_what_a_disk_holds(steps):
    """The log and the disk agree up to the durable index, however late completions arrive."""
    ledger, disk, log, serial = PendingWrites(0), Disk(), [], 0
    completed = 0

    def equal():
        agree = [disk.entries.get(index) == entry for index, entry in enumerate(log, 1)]
        return [*agree, False].index(False)

    for kind, number in steps:
        if kind == "append":
            payloads = [b"%d" % (serial + offset) for offset in range(number)]
            serial += number
            ledger.append(Frame.build(len(log) + 1, 1, 0, EntryKind.COMMAND, payloads))
            log += payloads
        elif kind == "cut" and number <= len(log):
            ledger.truncate_from(number)
            del log[number - 1 :]
        elif kind == "take":
            write = ledger.take_write(len(log))
            if write is not None:
                disk.pending.append(write)
        elif kind == "complete":
            for _ in range(min(number, len(disk.pending))):
                completed = disk.complete()
        elif kind == "tell" and completed:
            ledger.written(max(1, completed - number))
        assert ledger.durable_index <= equal()
    write = ledger.take_write(len(log))
    last = ledger.barrier()
    disk.pending += [write] if write is not None else []
    while disk.pending:
        completed = disk.complete()
    if completed:
        ledger.written(completed)
    assert last <= completed
    assert ledger.barrier() == 0
    assert ledger.durable_index == equal() == len(log) == len(disk.entries)
