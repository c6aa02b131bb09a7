"""Compares a storage's state after a crash or damage with what it acknowledged.

* `WHOLE`: all acknowledged data is present, nothing else was added, and no loss is reported.
* `SUSPECT`: the storage reports a possible loss, and the data that it returns is correct.
* `LOST`: data is missing or wrong without a report. This is always a failure.
* `FALSE_ALARM`: the storage reports a loss after an ordinary crash. This is always a failure.
* `REFUSED`: the storage cannot be opened. This is always a failure.
"""

from __future__ import annotations

import enum
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import EntryKind, LogIndex, Term
from conveyor_raft.errors import StorageError
from conveyor_raft.storage.base import LogStorage, Stored
from conveyor_raft.testing.crash.plan import NODE, State, state_of

MakeStorage = Callable[[Path], LogStorage]


class DiskVerdict(enum.Enum):
    """The outcome of checking a storage."""

    WHOLE = "whole"
    SUSPECT = "suspect"
    LOST = "lost"
    FALSE_ALARM = "false alarm"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class Judgement:
    """A verdict and its reason."""

    verdict: DiskVerdict
    reason: str = ""


async def judge_crash(
    make: MakeStorage, directory: Path, acknowledged: State, under_way: State, *, deeper: bool
) -> Judgement:
    """Check that a crashed storage is between two states. Only `WHOLE` passes.

    With `deeper`, also write to the storage and reopen it.
    """
    storage = make(directory)
    try:
        stored = await storage.open(NODE)
    except StorageError as error:
        return Judgement(DiskVerdict.REFUSED, str(error))
    try:
        if stored.suspicion and not stored.copied:
            return Judgement(DiskVerdict.FALSE_ALARM, stored.suspicion)
        found = state_of(stored)
        reason = _compare(found, acknowledged, under_way)
        if reason:
            return Judgement(DiskVerdict.LOST, reason)
        if deeper and found.cluster_id is not None:
            return await _go_on(storage, found)
    finally:
        await storage.close()
    return Judgement(DiskVerdict.WHOLE)


async def judge_damage(make: MakeStorage, directory: Path, history: Sequence[State]) -> Judgement:
    """Check a damaged storage against its history. `LOST` and `REFUSED` fail.

    Damage may restore an older state, which is acceptable if the storage reports it.
    """
    state = history[-1]
    storage = make(directory)
    try:
        stored = await storage.open(NODE)
    except StorageError as error:
        return Judgement(DiskVerdict.REFUSED, f"{type(error).__name__}: {error}")
    try:
        found = state_of(stored)
        if not stored.suspicion or stored.copied:
            reason = _compare(found, state, state)
            return Judgement(DiskVerdict.LOST if reason else DiskVerdict.WHOLE, reason)
        return _judge_suspect(stored, found, history)
    finally:
        await storage.close()


def _judge_suspect(stored: Stored, found: State, history: Sequence[State]) -> Judgement:
    """Check that a suspect storage returns only data that was written."""
    state = history[-1]
    written = {entry for past in history for entry in past.entries.items()}
    wrong = found.entries.items() - written
    if wrong:
        return Judgement(DiskVerdict.LOST, f"it returns other entries than were written at {wrong}")
    if found.hard_state != state.hard_state:
        return Judgement(
            DiskVerdict.LOST, f"its vote is {found.hard_state} instead of {state.hard_state}"
        )
    if found.cluster_id not in {state.cluster_id, None} or (
        found.snapshot is not None and found.snapshot not in [past.snapshot for past in history]
    ):
        return Judgement(
            DiskVerdict.LOST, "its cluster or snapshot is not the one that was written"
        )
    if not stored.loaded.suspect:
        return Judgement(DiskVerdict.LOST, "it has a suspicion, and its core does not hear of it")
    return Judgement(DiskVerdict.SUSPECT, stored.suspicion)


def _compare(found: State, acknowledged: State, under_way: State) -> str:
    """Return why a state is not between two others, or an empty string."""
    if found.hard_state not in {acknowledged.hard_state, under_way.hard_state}:
        return f"the vote is {found.hard_state} instead of {acknowledged.hard_state}"
    if found.cluster_id not in {acknowledged.cluster_id, under_way.cluster_id}:
        return f"the cluster is {found.cluster_id!r}"
    reasons = [_compare_log(found, state) for state in (acknowledged, under_way)]
    return "" if "" in reasons else reasons[0]


def _compare_log(found: State, wanted: State) -> str:
    if found.snapshot != wanted.snapshot:
        return f"the snapshot is {_at(found)} instead of {_at(wanted)}"
    start = 0 if wanted.snapshot is None else wanted.snapshot.index
    ours = {i: entry for i, entry in found.entries.items() if i > start}
    theirs = {i: entry for i, entry in wanted.entries.items() if i > start}
    if ours == theirs:
        return ""
    missing = sorted(theirs.keys() - ours.keys())
    extra = sorted(ours.keys() - theirs.keys())
    return f"entries {missing[:5]} are missing, {extra[:5]} too many, of {len(theirs)}"


def _at(state: State) -> str:
    return "none" if state.snapshot is None else f"at index {state.snapshot.index}"


async def _go_on(storage: LogStorage, found: State) -> Judgement:
    """Append an entry to a recovered log and check that it survives a restart."""
    index = LogIndex(found.last_index + 1)
    term = Term(found.hard_state.term)
    frame = Frame.build(index, term, 1, EntryKind.COMMAND, [b"after the crash"])
    await storage.write(Write(0, None, None, None, (frame,)))
    await storage.close()
    again = state_of(await storage.open(NODE))
    entry = {entry.index: (entry.term, zlib.crc32(entry.payload)) for entry in frame.entries()}
    reason = _compare_log(again, replace(found, entries=found.entries | entry))
    return Judgement(DiskVerdict.LOST if reason else DiskVerdict.WHOLE, reason)


def states(plan_states: Sequence[State], acknowledged: int) -> tuple[State, State]:
    """Return the last acknowledged state and the state after the step in flight."""
    return plan_states[acknowledged], plan_states[min(acknowledged + 1, len(plan_states) - 1)]
