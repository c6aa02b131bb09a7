"""The state that a node loads at startup, and the initial state of a new member.

Frames may start before the end of the snapshot, because storage is compacted lazily. A gap between
the snapshot and the log is corruption. So is a log that ends before the snapshot, because it once
reached at least that far. All members of a new cluster write the same initial state, so none has to
go first.
"""

from __future__ import annotations

from dataclasses import dataclass

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.log import RaftLog
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import ZERO_ID, EntryKind, HardState, LogId, LogIndex, Term
from conveyor_raft.errors import Corrupt

_BLANK = HardState(Term(0), None)
_FIRST_INDEX = LogIndex(1)
_FIRST_TERM = Term(1)


@dataclass(frozen=True, slots=True)
class LoadedState:
    """The stored state of a node. The state machine must be restored from `snapshot` first.

    `suspect` means that acknowledged entries or a vote may be lost. The term is never lost.
    """

    hard_state: HardState = _BLANK
    snapshot: SnapshotMeta | None = None
    frames: tuple[Frame, ...] = ()
    suspect: bool = False


def first_state(membership: Membership) -> LoadedState:
    """Return the initial state of every member of a new cluster: one CONFIG entry."""
    frame = Frame.build(_FIRST_INDEX, _FIRST_TERM, 0, EntryKind.CONFIG, [membership.encode()])
    return LoadedState(HardState(_FIRST_TERM, None), None, (frame,))


def retained_log(loaded: LoadedState) -> RaftLog:
    """Return the log that continues the snapshot.

    Raises:
        Corrupt: Entries are missing or out of order.
    """
    end = ZERO_ID if loaded.snapshot is None else loaded.snapshot.last_id
    frames = loaded.frames
    if not frames:
        return RaftLog(end)
    if frames[-1].last_index < end.index:
        raise Corrupt(
            f"the log ends at index {frames[-1].last_index}, before the snapshot at {end.index}, "
            "so its end was lost; restore this node from the other members"
        )
    first = frames[0]
    if first.first_index > end.index + 1:
        raise Corrupt(
            f"the log begins at index {first.first_index}, but the snapshot ends at {end.index}:"
            " entries are missing; restore this node from the other members"
        )
    if first.first_index == end.index + 1:
        log = RaftLog(end)
    elif first.first_index == _FIRST_INDEX:
        log = RaftLog(ZERO_ID)
    else:  # The preceding term is unknown, so the first entry serves as the base.
        log = RaftLog(LogId(first.first_index, first.term))
        rest = LogIndex(first.first_index + 1)
        frames = frames[1:]
        if first.count > 1:
            frames = (first.slice(rest, first.last_index), *frames)
    for frame in frames:
        if frame.first_index != log.last_index + 1 or frame.term < log.last_id.term:
            raise Corrupt(f"{frame!r} does not continue a log that is {log}")
        log.append(frame)
    if not log.contains(end):
        raise Corrupt(
            f"at index {end.index} the log has term {log.term_at(end.index)}, but the snapshot "
            f"has term {end.term}"
        )
    if loaded.hard_state.term < log.last_id.term:
        raise Corrupt(
            f"the log ends in term {log.last_id.term}, but the stored term is only "
            f"{loaded.hard_state.term}"
        )
    return log
