"""Describes the routing policies of a pipeline, for `conveyor plan`.

A policy is any value in the spec, a stage or an edge that has a `describe` method.
"""

from collections.abc import Iterator
from typing import NamedTuple

from conveyor_registry.model.pipeline import Pipeline
from conveyor_registry.model.policies import ManifestPart


class PolicyChange(NamedTuple):
    """A policy's description before and after a change; empty where it is not configured.

    `place` is a stage or an edge, or empty for the whole pipeline. `policy` is the manifest key.
    """

    place: str
    policy: str
    before: str
    after: str


def policy_changes(before: Pipeline | None, after: Pipeline | None) -> tuple[PolicyChange, ...]:
    """Return every policy of either version, including the unchanged ones."""
    old, new = (dict(_descriptions(one)) if one else {} for one in (before, after))
    return tuple(PolicyChange(*key, old.get(key, ""), new.get(key, "")) for key in new | old)


def _descriptions(pipeline: Pipeline) -> Iterator[tuple[tuple[str, str], str]]:
    parts: dict[str, ManifestPart] = {"": pipeline.spec}
    parts |= {stage.id: stage for stage in pipeline.stages}
    parts |= {edge.id: edge for edge in pipeline.edges}
    for place, part in parts.items():
        for name, field in type(part).model_fields.items():
            value = getattr(part, name)
            if hasattr(type(value), "describe"):
                yield (place, field.alias or name), value.describe()
