"""Applies zones and weights to the planning of a stage.

A service's own labels override those of its sidecar. A zone is only a preference: work that has no
instance in its zone goes to the other instances.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import cache

from conveyor_raft.router import RouterState
from conveyor_registry.core.matching import RANKS, Candidate
from conveyor_registry.model.load_balancing import LoadBalancing, weight_in, zone_in


def weights_of(state: RouterState, chosen: Mapping[int, Candidate]) -> dict[int, int] | None:
    """Return the weight of each instance, or None if all are equal."""
    weights = {index: weight_in(*_labels(state, one)) for index, one in chosen.items()}
    return weights if len(set(weights.values())) > 1 else None


def readers_in_zone(
    state: RouterState,
    policy: LoadBalancing,
    chosen: Mapping[int, Candidate],
    offered: Mapping[str, frozenset[int]],
) -> dict[str, frozenset[int]]:
    """Narrow the instances that offer each partition to those in its preferred zone, if any."""
    labels = {index: _labels(state, one) for index, one in chosen.items()}
    zones = {index: zone_in(*some) for index, some in labels.items() if weight_in(*some)}
    patterns = sorted((policy.partition_zones or {}).items(), key=lambda one: (-len(one[0]), one))

    @cache
    def narrowed(readers: frozenset[int], zone: str | None) -> frozenset[int]:
        own = [one for one in readers if zone and zones.get(one) == zone]
        listed = [one for one in readers if zones.get(one) in (policy.zones or ())]
        return frozenset(own or listed or readers)

    def zone_of(name: str) -> str | None:
        exact = (policy.partition_zones or {}).get(name)
        return exact or next((zone for one, zone in patterns if fnmatchcase(name, one)), None)

    return {name: narrowed(readers, zone_of(name)) for name, readers in offered.items()}


def ranked_by_zone(
    state: RouterState, policy: LoadBalancing | None, candidates: Sequence[Candidate]
) -> Sequence[Candidate]:
    """Return the candidates, with those outside the stage's `zones` ranked last for placement."""
    if policy is None or not policy.zones:
        return candidates
    return [
        one
        if zone_in(*_labels(state, one)) in policy.zones
        else replace(one, rank=one.rank + len(RANKS))
        for one in candidates
    ]


def _labels(state: RouterState, one: Candidate) -> tuple[Mapping[str, str], Mapping[str, str]]:
    return one.service.labels, state.sidecars[one.sidecar_id].labels
