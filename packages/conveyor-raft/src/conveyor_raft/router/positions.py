"""The rules for position commits.

The partition's assignment term is the only fence. Each commit is judged separately, so one from a
former owner does not affect the others in its batch. Positions only advance: a duplicate or older
commit is accepted and changes nothing. `finished` is permanent.

A cut plan only grows, until the position passes it. A commit's cuts are added to the recorded ones
and the higher horizon wins, so commits that are repeated or reordered give the same plan.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

from conveyor_raft.router.commands import CommitPositions
from conveyor_raft.router.outcome import Moment, Outcome, Refusal, RefusalCode
from conveyor_raft.router.parts import CUTS_MAX, PositionCommit
from conveyor_raft.router.records import PositionRecord
from conveyor_raft.router.state import RouterState


def commit_positions(state: RouterState, command: CommitPositions, moment: Moment) -> Outcome:
    """Record each commit that is not fenced."""
    refused = []
    for place, commit in enumerate(command.commits):
        refusal = _commit(state, place, commit, moment)
        if refusal is not None:
            refused.append(refusal)
    return Outcome(refused=tuple(refused))


def _commit(
    state: RouterState, place: int, commit: PositionCommit, moment: Moment
) -> Refusal | None:
    item = f"{commit.pipeline_id} {commit.stage} {commit.partition}"
    key = (commit.pipeline_id, commit.stage, commit.partition)
    owner = state.partitions.get(key)
    if owner is None:
        return Refusal(place, item, RefusalCode.UNKNOWN, f"there is no partition {item}")
    if commit.term < owner.term:
        message = f"term {commit.term} of {item} has ended; its owner has term {owner.term}"
        return Refusal(place, item, RefusalCode.FENCED, message, current_term=owner.term)
    if commit.term > owner.term:
        message = f"term {commit.term} of {item} was never given; the last one is {owner.term}"
        return Refusal(place, item, RefusalCode.INVALID, message, current_term=owner.term)
    old = state.positions.get(key)
    if old is not None and not _moves_on(old, commit):
        new = old
    elif old is not None and old.finished:
        message = f"{item} is recorded as finished at ordinal {old.ordinal}"
        return Refusal(place, item, RefusalCode.INVALID, message)
    else:
        new = _moved(old, commit, moment)
    if commit.cuts or commit.cut_horizon or (old is not None and old.cut_horizon):
        new = _with_plan(new, old or new, commit)
        if problem := _plan_problem(new):
            return Refusal(place, item, RefusalCode.INVALID, f"the cut plan of {item} {problem}")
    if new != old:
        state.put(new)
    return None


def _moved(old: PositionRecord | None, commit: PositionCommit, moment: Moment) -> PositionRecord:
    position = commit.position
    if position is None and old is not None:
        position = old.position
    return PositionRecord(
        pipeline_id=commit.pipeline_id,
        stage=commit.stage,
        partition=commit.partition,
        term=commit.term,
        ordinal=commit.ordinal,
        position=position,
        finished=commit.finished,
        committed_ms=moment.timestamp_ms,
    )


def _with_plan(new: PositionRecord, old: PositionRecord, commit: PositionCommit) -> PositionRecord:
    """Return `new` with the merged plans, less the part that its position has passed."""
    cuts = sorted({cut for cut in (*old.cuts, *commit.cuts) if cut[0] >= new.ordinal})
    horizon = max(old.cut_horizon, commit.cut_horizon, *(end for _, end in cuts))
    if new.finished or horizon <= new.ordinal:
        return replace(new, cuts=(), cut_horizon=0)
    return replace(new, cuts=tuple(cuts), cut_horizon=horizon)


def _plan_problem(record: PositionRecord) -> str:
    cuts = record.cuts
    if len(cuts) > CUTS_MAX:
        return f"has {len(cuts)} tables; the limit is {CUTS_MAX}"
    if any(end <= first for first, end in cuts) or any(a[1] > b[0] for a, b in pairwise(cuts)):
        return "has tables that are empty or overlap"
    return ""


def _moves_on(old: PositionRecord, commit: PositionCommit) -> bool:
    if commit.ordinal != old.ordinal:
        return commit.ordinal > old.ordinal
    return commit.finished and not old.finished
