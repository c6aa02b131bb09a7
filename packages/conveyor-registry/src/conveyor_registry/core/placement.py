"""Choose the services that run the instances of a stage.

Invariants:

- A stage gets as many instances as it requests and as there are usable services, one per service.
- An instance stays on its service while that is usable.
- A lost instance is replaced under the same index, so that source partitions and keys move as
  little as possible.
- A new instance goes to the sidecar with the fewest instances of this stage, then with the fewest
  overall.
- An instance that is still draining keeps its index, and its replacement gets another.
- If no service is usable, the current instances stay. A silent sidecar may still be working, and
  revoking its stages would gain nothing.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, count, islice
from operator import attrgetter
from typing import Protocol

from conveyor_registry.core.matching import Candidate, ServiceKey

_sidecar_id = attrgetter("sidecar_id")
_rank = attrgetter("rank")
_sidecar_and_rank = attrgetter("sidecar_id", "rank")


class Load(Protocol):
    """The number of instances per sidecar."""

    def get(self, sidecar_id: str, default: int, /) -> int:
        """Return a sidecar's instance count, or `default` if it is unknown."""
        ...


def place(
    current: Mapping[int, ServiceKey],
    candidates: Sequence[Candidate],
    wanted: int | None,
    load: Load,
    held: Collection[int] = (),
) -> dict[int, Candidate]:
    """Choose a service for each instance.

    Args:
        current: The key of the candidate that currently runs each index.
        candidates: The candidates, sorted by service ID.
        wanted: The number of instances, or None for one per usable service.
        load: The instances per sidecar of all other stages.
        held: The indexes that cannot be reused yet.

    Returns:
        The candidate for each index.
    """
    free = [one for one in candidates if one.usable]
    if not free:
        known = {one.key: one for one in candidates}
        return {index: known[key] for index, key in sorted(current.items()) if key in known}
    target = len(free) if wanted is None else min(wanted, len(free))
    kept: dict[int, Candidate] = {}
    if current:
        usable = {one.key: one for one in free}
        for index, key in sorted(current.items()):
            if key in usable and len(kept) < target:
                kept[index] = usable.pop(key)
        free = list(usable.values())
    if len(kept) < target:
        here = Counter(map(_sidecar_id, kept.values()))
        newcomers = islice(_in_turn(free, here, load), target - len(kept))
        if not current and not held:
            return dict(enumerate(newcomers))
        kept.update(zip(_indexes(current, kept.keys(), held), newcomers, strict=False))
    return {index: kept[index] for index in sorted(kept)}


def _indexes(current: Iterable[int], kept: Collection[int], held: Collection[int]) -> Iterator[int]:
    """Yield indexes for new instances: those of lost ones first, then the lowest free."""
    taken = {*kept, *held}
    lost = [index for index in sorted(current) if index not in taken]
    yield from lost
    taken.update(lost)
    yield from (index for index in count() if index not in taken)


def _in_turn(free: Sequence[Candidate], here: Mapping[str, int], load: Load) -> Iterator[Candidate]:
    """Yield candidates in order of preference, as if each earlier one had been chosen.

    Args:
        free: The candidates without an instance of the stage, sorted by service ID.
        here: The instances of this stage per sidecar.
        load: The instances of all other stages per sidecar.
    """
    # A sidecar's best service competes at its current instance count, its second best at that count
    # plus one, and so on. Each candidate is visited once, because with thousands of them most
    # visits are CPU cache misses.
    if len(set(map(_rank, free))) > 1:
        free = sorted(free, key=_sidecar_and_rank)
    turns: dict[tuple[int, int, int], list[Candidate]] = defaultdict(list)
    last, before, others = "", 0, 0
    for one in free:
        sidecar_id = one.sidecar_id
        if sidecar_id == last:
            before += 1
        elif sidecar_id < last:
            # Service IDs usually sort by sidecar, but these do not.
            return _in_turn(sorted(free, key=_sidecar_and_rank), here, load)
        else:
            last, before, others = sidecar_id, here.get(sidecar_id, 0), load.get(sidecar_id, 0)
        turns[before, one.rank, others].append(one)
    return chain.from_iterable([turns[turn] for turn in sorted(turns)])
