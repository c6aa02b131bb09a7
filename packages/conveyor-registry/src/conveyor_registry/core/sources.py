"""Plan the assignment of one source stage's partitions.

A source may have ten thousand partitions, and most plans change none of them. Checks that apply to
every partition therefore run column-wise, in partition order, and only partitions that need a
command are examined individually.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import compress, repeat
from operator import attrgetter, ne

from conveyor_raft.router import (
    PartitionOwner,
    PartitionSeek,
    PartitionSlot,
    RouterCommand,
    RouterState,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.assignors import assign, even_shares
from conveyor_registry.core.entries import lists
from conveyor_registry.core.handover import HandOver
from conveyor_registry.core.matching import Candidate
from conveyor_registry.core.rebalancing import RebalanceGate
from conveyor_registry.core.zones import readers_in_zone, weights_of
from conveyor_registry.model.load_balancing import LoadBalancing

Chosen = Mapping[int, Candidate]
"""The candidate that runs each instance of a stage, by index."""

_recorded = attrgetter("index", "sidecar_id", "boot_id", "service_id", "bounded", "revoked_ms")
"""The fields of a partition that are compared with its desired state."""


class SourcePartitions:
    """The replicated partitions of one source stage, read once per plan."""

    def __init__(
        self,
        state: RouterState,
        pipeline_id: str,
        stage: str,
        hand_over: HandOver,
        policy: LoadBalancing | None = None,
    ) -> None:
        self._policy = policy
        self._state = state
        self._of = {"pipeline_id": pipeline_id, "stage": stage}
        self._rows = state.partitions_of(pipeline_id, stage)
        self._names = [row.partition for row in self._rows]
        self._hand_over = hand_over
        keys = zip(repeat(pipeline_id), repeat(stage), self._names, strict=False)
        self._finished = {
            at.partition for at in map(state.positions.get, keys) if at is not None and at.finished
        }

    def held(self) -> set[int]:
        """Return the instances that must release a partition before it can be reassigned."""
        indexes: set[int] = set()
        for row in self._rows:
            if row.index not in indexes and self._holds(row):
                indexes.add(row.index)
        return indexes

    def completed(self, chosen: Chosen) -> bool:
        """Return whether all partitions are bounded and have been read to the end."""
        rows, finished = self._rows, self._finished
        if not finished:
            return False
        if any(one.service.origin for one in chosen.values()):
            # The partitions of a previous origin were reset, and no instance offers them.
            offered = Offers(chosen).by_name
            rows = [o for o in rows if o.partition in offered or o.owned or not o.replay_term]
        if not rows or not all(row.bounded and row.partition in finished for row in rows):
            return False
        return Offers(chosen).by_name.keys() <= self._finished

    def reopened(self, chosen: Chosen) -> Iterator[SingleCommand]:
        """Yield the commands that resume finished partitions of a source that is now unbounded."""
        if not self._finished or any(one.service.bounded for one in chosen.values()):
            return
        names = sorted(self._finished.intersection(Offers(chosen).by_name))
        found = [
            self._state.positions[self._of["pipeline_id"], self._of["stage"], n] for n in names
        ]
        seeks = [
            PartitionSeek(partition=one.partition, position=one.position, ordinal=one.ordinal)
            for one in found
            if one.position is not None or not one.ordinal
        ]
        for some in lists(seeks):
            yield RouterCommand.SeekPartitions(**self._of, partitions=some)

    def commands(
        self, chosen: Chosen, *, ready: bool, gate: RebalanceGate | None = None
    ) -> Iterator[SingleCommand]:
        """Yield the commands that assign the partitions. New ones are added only if `ready`."""
        offers = Offers(chosen)
        everybody = frozenset(chosen) if offers.are_just(self._names) else None
        """Set in the common case that all instances offer exactly the known partitions."""
        fresh = {} if everybody else self._fresh(offers)
        wanted = self._wanted(chosen, offers, fresh, ready=ready)
        if gate is not None and ready:
            registered_ms = [one.service.registered_ms for one in chosen.values()]
            if not self._rows and gate.defers_start(len(fresh), registered_ms):
                return
            revoked_ms = {row.revoked_ms for row in self._rows if row.revoked_ms is not None}
            for place in gate.deferred(self._optional_moves(chosen, offers, wanted), revoked_ms):
                wanted[place] = self._rows[place].index
        bounded = {who: all(chosen[one].service.bounded for one in who) for who in offers.groups}
        revoked, slots = [], []
        for row, index in self._unsettled(chosen, wanted, set(bounded.values())):
            name, ends = row.partition, row.bounded
            moves = row.owned if index is None else not self._reads(row, index, chosen[index])
            who = everybody or offers.by_name.get(name)
            if who is not None and name not in self._finished:
                ends = bounded[who]
            if moves and self._holds(row):
                if row.revoked_ms is None:
                    revoked.append(name)
            elif moves or row.revoked_ms is not None or row.bounded is not ends:
                slots.append(PartitionSlot.of_recorded(name, index, bounded=ends))
        if ready:
            slots += [
                PartitionSlot.of_recorded(name, index, bounded=bounded[who])
                for (name, who), index in zip(fresh.items(), wanted[len(self._rows) :], strict=True)
            ]
        for given in lists(slots):
            yield RouterCommand.AssignSourcePartitions(**self._of, partitions=given)
        for taken in lists(revoked):
            yield RouterCommand.RevokeSourcePartitions(**self._of, partitions=taken)

    def _optional_moves(
        self, chosen: Chosen, offers: Offers, wanted: Sequence[int | None]
    ) -> dict[int, int]:
        """Return the partitions that could stay, each with its next owner's registration time."""
        return {
            place: chosen[index].service.registered_ms
            for place, (row, index) in enumerate(zip(self._rows, wanted, strict=False))
            if index is not None
            and index != row.index
            and row.revoked_ms is None
            and row.index in offers.by_name.get(row.partition, ())
            and self._reads(row, row.index, chosen[row.index])
        }

    def _fresh(self, offers: Offers) -> Mapping[str, frozenset[int]]:
        """Return the offered partitions that are not yet recorded, with their eligible
        instances.
        """
        known = set(self._names)
        if not known:
            return offers.by_name
        return {name: who for name, who in offers.by_name.items() if name not in known}

    def _wanted(
        self, chosen: Chosen, offers: Offers, fresh: Collection[str], *, ready: bool
    ) -> list[int | None]:
        """Return the desired owner (or None) of each recorded and then each new partition."""
        owners: list[int | None] = [
            row.index if row.sidecar_id and row.index in chosen else None for row in self._rows
        ]
        owners += repeat(None, len(fresh))
        if not ready or not chosen:
            return owners
        names, finished = [*self._names, *fresh], self._finished
        if not finished:
            return self._shares(names, owners, chosen, offers)
        unread = [name not in finished for name in names]
        shares = iter(
            self._shares(
                list(compress(names, unread)), list(compress(owners, unread)), chosen, offers
            )
        )
        return [
            next(shares) if is_unread else owner
            for owner, is_unread in zip(owners, unread, strict=True)
        ]

    def _shares(
        self, names: Sequence[str], owners: Sequence[int | None], chosen: Chosen, offers: Offers
    ) -> list[int | None]:
        """Return the desired owner of each partition, given the current owners."""
        weights = weights_of(self._state, chosen)
        is_even = weights is None and self._policy is None
        everywhere = is_even and all(len(who) == len(chosen) for who in offers.groups)
        if everywhere and (offers.are_just(names) or all(map(offers.by_name.__contains__, names))):
            return [*even_shares(owners, chosen)]
        eligible = offers.by_name
        if self._policy is not None:
            eligible = readers_in_zone(self._state, self._policy, chosen, eligible)
        current = {name: one for name, one in zip(names, owners, strict=True) if one is not None}
        given = assign(names, list(chosen), current, eligible, weights)
        return [given.get(name) for name in names]

    def _unsettled(
        self, chosen: Chosen, wanted: Sequence[int | None], ends: Collection[bool]
    ) -> Iterator[tuple[PartitionOwner, int | None]]:
        """Yield at least the recorded partitions that need a change, with their desired owners.

        Args:
            chosen: The instances of the stage.
            wanted: The desired owner of each partition.
            ends: The `bounded` values of the partitions. It has both if instances disagree.
        """
        if len(ends) != 1:
            return zip(self._rows, wanted, strict=False)
        (bounded,) = ends
        settled: dict[int | None, tuple[object, ...]] = {
            index: (index, one.sidecar_id, self._boot(one), one.service_id, bounded, None)
            for index, one in chosen.items()
        }
        differ = map(ne, map(_recorded, self._rows), map(settled.get, wanted))
        return compress(zip(self._rows, wanted, strict=False), differ)

    def _reads(self, row: PartitionOwner, index: int, one: Candidate) -> bool:
        """Return whether a partition is assigned to the current process of this instance."""
        reader = (row.index, row.sidecar_id, row.boot_id, row.service_id)
        return reader == (index, one.sidecar_id, self._boot(one), one.service_id)

    def _boot(self, one: Candidate) -> str:
        return self._state.sidecars[one.sidecar_id].boot_id

    def _holds(self, row: PartitionOwner) -> bool:
        """Return whether a partition must be released before it can move."""
        return row.partition not in self._finished and self._hand_over.holds(row)


class Offers:
    """The partitions that the services of the chosen instances offer.

    Attributes:
        groups: The distinct sets of instances that offer some partition.
    """

    def __init__(self, chosen: Chosen) -> None:
        # Most instances offer the same partitions, usually as the same tuple object, so each object
        # is examined only once.
        by_object: dict[int, list[int]] = defaultdict(list)
        for index, one in chosen.items():
            by_object[id(one.partitions)].append(index)
        members: dict[tuple[str, ...], list[int]] = defaultdict(list)
        for indexes in by_object.values():
            members[chosen[indexes[0]].partitions] += indexes
        self._members = {names: frozenset(who) for names, who in members.items()}
        self._common = next(iter(self._members)) if len(self._members) == 1 else None
        """The partition list, if all instances offer the same one."""
        by_name = self._members if self._common is not None else self.by_name
        self.groups = set(by_name.values())

    def are_just(self, names: Sequence[str]) -> bool:
        """Return whether every instance offers exactly these partitions, in this order."""
        return self._common is not None and self._common == tuple(names)

    @cached_property
    def by_name(self) -> Mapping[str, frozenset[int]]:
        """The instances that offer each partition, in order of first appearance."""
        if self._common is not None:
            return dict.fromkeys(self._common, self._members[self._common])
        numbers: dict[str, int] = {}
        for number, names in enumerate(self._members):
            for name in names:
                numbers[name] = numbers.get(name, 0) | 1 << number
        members = list(self._members.values())
        who = {
            group: frozenset[int]().union(*map(members.__getitem__, _bits(group)))
            for group in set(numbers.values())
        }
        return {name: who[group] for name, group in numbers.items()}


def _bits(number: int) -> Iterator[int]:
    """Yield the positions of the set bits, in time proportional to their count."""
    while number:
        place = number.bit_length() - 1
        yield place
        number ^= 1 << place
