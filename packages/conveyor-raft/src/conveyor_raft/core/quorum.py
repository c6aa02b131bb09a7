"""Quorum arithmetic: election results and the index that a majority has stored.

All of Raft's guarantees rest on the fact that two majorities of the same voters overlap. A joint
configuration (Raft §6) has an old and a new half, and every decision needs a majority of each, so
it overlaps with any decision of either.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TypeVar

from conveyor_raft.core.types import NodeId

_N = TypeVar("_N", bound=int)


class VoteResult(enum.Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: int) -> int:
    """Return the size of a majority."""
    return voters // 2 + 1


def vote_result(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return the result of an election. `votes` has one reply per node that has replied."""
    needed = majority(len(voters))
    granted = sum(votes.get(voter, False) for voter in voters)
    if granted >= needed:
        return VoteResult.WON
    open_votes = sum(voter not in votes for voter in voters)
    return VoteResult.PENDING if granted + open_votes >= needed else VoteResult.LOST


def joint_vote_result(
    halves: Sequence[Sequence[NodeId]], votes: Mapping[NodeId, bool]
) -> VoteResult:
    """Return the result across all halves. Losing one half, or having none, is a loss."""
    results = [vote_result(half, votes) for half in halves]
    if not results or VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def is_quorum(halves: Sequence[Sequence[NodeId]], nodes: Collection[NodeId]) -> bool:
    """Return whether these nodes include a majority of each half."""
    return bool(halves) and all(
        sum(voter in nodes for voter in half) >= majority(len(half)) for half in halves
    )


def joint_quorum_index(halves: Sequence[Sequence[NodeId]], stored: Mapping[NodeId, _N]) -> _N:
    """Return the highest index (or time, or round) that a majority of each half has reached."""
    return min(quorum_index([stored[voter] for voter in half]) for half in halves)


def quorum_index(stored: Iterable[_N]) -> _N:
    """Return the highest index that a majority has stored, given one index per voter."""
    descending = sorted(stored, reverse=True)
    return descending[len(descending) // 2]
