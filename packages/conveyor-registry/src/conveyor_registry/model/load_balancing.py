"""The `loadBalancing` key of a stage, and the labels that give an instance a zone and a weight."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from pydantic import Field, WithJsonSchema

from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import Flag

ZONE_LABEL = "zone"
WEIGHT_LABEL = "weight"
WEIGHT_MAX = 1_000_000

Zone = Annotated[
    str,
    Field(min_length=1, max_length=63),
    WithJsonSchema({"type": ["string", "number", "boolean"], "minLength": 1, "maxLength": 63}),
]
"""The name of a zone. A number does not need quotes."""


class Strategy(StrEnum):
    """How work is divided among the instances of a service."""

    LEAST_LOADED = "least-loaded"
    WEIGHTED = "weighted"
    LATENCY = "latency"
    CONSISTENT_HASH = "consistent-hash"


class LoadBalancing(ManifestPart):
    """How a stage's records, keys or source partitions are divided among its instances."""

    strategy: Strategy | None = None
    """`least-loaded`, `weighted` or `latency` for unordered edges into the stage, or
    `consistent-hash` for ordered ones. By default, unordered records follow the weights as far as
    the instances keep up, and keys are divided evenly.
    """
    prefer_own_zone: Flag | None = None
    """Whether unordered edges into the stage send to instances in the sender's zone while those
    keep up. Defaults to true.
    """
    zones: Annotated[tuple[Zone, ...], Field(min_length=1, max_length=64)] | None = None
    """The zones that get the stage's work. Instances in other zones are a fallback."""
    partition_zones: Annotated[dict[str, Zone], Field(max_length=64)] | None = None
    """For sources, the zone that should read each partition, by its name or a pattern such as
    `eu-*`. The longest matching pattern applies, and overrides `zones`.
    """

    def describe(self) -> str:
        """Return a summary for `conveyor plan`."""
        parts = [f"strategy {self.strategy}"] if self.strategy else []
        if self.zones:
            parts.append(f"prefers zone {' or '.join(self.zones)}")
        if self.prefer_own_zone is False:
            parts.append("ignores the sender's zone")
        parts += [f"reads {one} in {zone}" for one, zone in (self.partition_zones or {}).items()]
        return ", ".join(parts) or "by weight and zone"


def labels_for(zone: str | None, weight: int) -> dict[str, str]:
    """Return the labels that express a zone and a weight, without the defaults."""
    labels = {ZONE_LABEL: zone} if zone else {}
    return labels if weight == 1 else {**labels, WEIGHT_LABEL: str(weight)}


def parse_weight(text: str) -> int | None:
    """Return a weight, or None if the text is not an integer from 0 to `WEIGHT_MAX`."""
    return int(text) if text.isdecimal() and int(text) <= WEIGHT_MAX else None


def weight_in(*labels: Mapping[str, str]) -> int:
    """Return the weight in the first labels that have one; 1 if it is missing or invalid."""
    for some in labels:
        if WEIGHT_LABEL in some:
            weight = parse_weight(some[WEIGHT_LABEL])
            return 1 if weight is None else weight
    return 1


def zone_in(*labels: Mapping[str, str]) -> str:
    """Return the zone in the first labels that have one, or an empty string."""
    for some in labels:
        if zone := some.get(ZONE_LABEL):
            return zone
    return ""
