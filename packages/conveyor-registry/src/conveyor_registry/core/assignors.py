"""The partition assignor that the planner and the consumer groups share.

It guarantees, in order of priority:

1. Every partition with an eligible member gets exactly one owner.
2. The owners' partition counts differ by at most one, as far as eligibility allows. With weights,
   the highest count per unit of weight is as low as possible.
3. No partition moves unnecessarily.

A first assignment consists of contiguous ranges, like Kafka's range assignor. Later ones are
sticky, like its cooperative-sticky assignor. The result is deterministic.

If only some members are eligible for a partition, as with a source that serves only its local
files, load is balanced along augmenting paths: chains of single moves from a fuller owner to an
emptier one, until no such chain reduces the imbalance.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, repeat
from typing import Protocol, TypeVar, cast


class Orderable(Protocol):
    """A value that can be sorted."""

    def __lt__(self, other: object, /) -> bool:
        """Return whether this value sorts first."""
        ...


P = TypeVar("P", str, int)
M = TypeVar("M", str, int)
_Share = dict[frozenset[M], list[P]]
"""A member's partitions, grouped by their set of eligible members."""
_Move = tuple[frozenset[M], M, M]
"""A move of one partition: its eligible members, its old owner and its new owner."""


def assign(
    partitions: Sequence[P],
    members: Sequence[M],
    current: Mapping[P, M],
    eligible: Mapping[P, frozenset[M]] | None = None,
    weights: Mapping[M, int] | None = None,
) -> dict[P, M]:
    """Assign partitions to members evenly, moving as few as possible.

    Args:
        partitions: The partitions in order. Contiguous ranges follow this order.
        members: The members, in any order. Ties are broken in sorted order.
        current: The current owner of each partition. Unknown owners and partitions are ignored.
        eligible: The members that may own each partition. With None, all members are eligible.
        weights: The members' relative capacities, 1 by default. A member with weight 0 gets only
            partitions for which no other is eligible.

    Returns:
        The owner of each partition. Partitions without an eligible member are omitted.
    """
    crew = sorted(set(members))
    if not crew:
        return {}
    given = {member: (weights or {}).get(member, 1) for member in crew}
    if eligible is None and len(set(given.values())) == 1:
        shares = even_shares([current.get(partition) for partition in partitions], crew)
        return dict(zip(partitions, shares, strict=True))
    if eligible is None:
        eligible = dict.fromkeys(partitions, frozenset(crew))
    allowed = _allowed(partitions, given, eligible)
    owned: dict[M, list[P]] = {member: [] for member in crew}
    homeless: list[P] = []
    for partition in partitions:
        owner = current.get(partition)
        if owner is not None and owner in owned and owner in allowed[partition]:
            owned[owner].append(partition)
        elif allowed[partition]:
            homeless.append(partition)
    load = {member: len(parts) for member, parts in owned.items()}
    wanted, total = len(homeless) + sum(load.values()), sum(given.values())
    if len(set(given.values())) == 1:
        quotas = _quotas(crew, load, wanted)
    else:
        quotas = {member: wanted * weight // total for member, weight in given.items()}
    capacity = {member: weight or 1 for member, weight in given.items()}
    _settle(homeless, allowed, owned, quotas, capacity)
    # Overloaded members shed partitions along augmenting paths.
    owned = _level(owned, allowed, capacity)
    order = {partition: place for place, partition in enumerate(partitions)}
    return {p: member for member in crew for p in sorted(owned[member], key=order.__getitem__)}


def even_shares(owners: Iterable[M | None], members: Iterable[M]) -> list[M]:
    """Assign partitions when every member is eligible for every partition.

    Partitions are identified by index, so a source with ten thousand of them needs one list and no
    lookups by name.

    Args:
        owners: The current owner of each partition. None or a former member means unowned.
        members: At least one member, without duplicates, in any order.

    Returns:
        The owner of each partition, in the same order.
    """
    crew = sorted(members)
    shares = list(owners)
    count = Counter(shares)
    load = {member: count[member] for member in crew}
    room = _quotas(crew, load, len(shares))
    if room == load:
        return cast(list[M], shares)
    free = []
    for place, owner in enumerate(shares):
        left = room.get(owner)  # type: ignore[arg-type]  # None is never a member
        if left:
            room[cast(M, owner)] = left - 1
        else:
            free.append(place)
    # Fill the members in order, so that adjacent partitions stay together.
    takers = chain.from_iterable(repeat(member, room[member]) for member in crew)
    for place, member in zip(free, takers, strict=True):
        shares[place] = member
    return cast(list[M], shares)


def _allowed(
    partitions: Iterable[P], weights: Mapping[M, int], eligible: Mapping[P, frozenset[M]]
) -> Mapping[P, frozenset[M]]:
    # Most partitions share a few sets of eligible members, so intersect each set only once.
    nobody: frozenset[M] = frozenset()
    given = {partition: eligible.get(partition, nobody) for partition in partitions}
    crew, active = frozenset(weights), frozenset(filter(weights.__getitem__, weights))
    here = {who: who & active or who & crew for who in set(given.values())}
    return {partition: here[who] for partition, who in given.items()}


def _quotas(crew: Sequence[M], load: Mapping[M, int], wanted: int) -> dict[M, int]:
    """Return even shares. The remainder goes to the fullest members, to minimise moves."""
    share, larger = divmod(wanted, len(crew))
    by_load = sorted(crew, key=lambda member: -load[member])
    return {member: share + (place < larger) for place, member in enumerate(by_load)}


def _settle(
    homeless: Iterable[P],
    allowed: Mapping[P, frozenset[M]],
    owned: Mapping[M, list[P]],
    quota: Mapping[M, int],
    capacity: Mapping[M, int],
) -> None:
    """Give each partition to the first member with room, keeping neighbours together."""
    # A full member stays full, so each eligible set keeps a queue of its members with room.
    roomy: dict[frozenset[M], deque[M]] = {}
    for partition in homeless:
        who = allowed[partition]
        if who not in roomy:
            roomy[who] = deque(sorted(who))
        waiting = roomy[who]
        while waiting and len(owned[waiting[0]]) >= quota[waiting[0]]:
            waiting.popleft()
        if waiting:
            taker = waiting[0]
        else:
            taker = min(sorted(who), key=lambda one: (len(owned[one]) + 1) / capacity[one])
        owned[taker].append(partition)


def _level(
    owned: Mapping[M, list[P]], allowed: Mapping[P, frozenset[M]], capacity: Mapping[M, int]
) -> dict[M, list[P]]:
    """Move partitions along augmenting paths while that reduces the imbalance."""
    shares: dict[M, _Share[M, P]] = {member: {} for member in owned}
    for member, parts in owned.items():
        for partition in parts:
            shares[member].setdefault(allowed[partition], []).append(partition)
    load = {member: len(parts) for member, parts in owned.items()}
    while path := _path(shares, load, capacity):
        for who, giver, taker in path:
            given = shares[giver][who]
            shares[taker].setdefault(who, []).append(given.pop())
            if not given:
                del shares[giver][who]
        load[path[0][2]] += 1
        load[path[-1][1]] -= 1
    return {
        member: [p for parts in share.values() for p in parts] for member, share in shares.items()
    }


def _path(
    shares: Mapping[M, _Share[M, P]], load: Mapping[M, int], capacity: Mapping[M, int]
) -> list[_Move[M]]:
    """Return the shortest chain of moves that reduces the imbalance, last move first.

    It leads from the fullest possible member to one that is less full even with one more partition.
    """
    now = {member: count / capacity[member] for member, count in load.items()}
    with_another = {member: (count + 1) / capacity[member] for member, count in load.items()}
    least = min(with_another.values())
    came: dict[M, _Move[M] | None] = {}
    # A member that could not relieve a fuller one cannot relieve later ones, so each is visited
    # once.
    for full in sorted(load, key=lambda member: (-now[member], member)):
        if now[full] <= least:
            break
        pending = deque([] if full in came else [full])
        came.setdefault(full, None)
        while pending:
            giver = pending.popleft()
            for who in shares[giver]:
                for taker in sorted(who.difference(came)):
                    came[taker] = (who, giver, taker)
                    if with_another[taker] < now[full]:
                        return _walk(came, taker)
                    pending.append(taker)
    return []


def _walk(came: Mapping[M, _Move[M] | None], end: M) -> list[_Move[M]]:
    moves: list[_Move[M]] = []
    move = came[end]
    while move is not None:
        moves.append(move)
        move = came[move[1]]
    return moves
