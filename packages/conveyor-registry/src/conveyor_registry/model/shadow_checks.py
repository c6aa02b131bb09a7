"""Validates the `shadow` keys of a pipeline."""

from collections.abc import Iterator

from conveyor_registry.model.config_values import nested_keys
from conveyor_registry.model.pipeline import Pipeline, Stage
from conveyor_registry.model.problem import Path, Problem
from conveyor_registry.model.secret_references import check_config
from conveyor_registry.model.service_kind import ServiceKind

NO_VERSIONS = "a connector or a static endpoint has no versions to compare"
SEPARATELY = "try the new version in a separate pipeline with its own destination"


def check_shadows(pipeline: Pipeline) -> Iterator[Problem]:
    """Yield the errors that can be found without cluster state."""
    for index, stage in enumerate(pipeline.stages):
        if stage.shadow is None:
            continue
        path: Path = ("spec", "stages", index, "shadow")
        if message := _conflict(stage, stage.shadow.version):
            yield Problem.error(path, message)
        for key in nested_keys(stage.shadow.config):
            yield Problem.error((*path, "config", key), "expected a string")
        yield from check_config(stage.shadow.config or {}, (*path, "config"))


def _conflict(stage: Stage, version: str) -> str:
    if stage.kind is not ServiceKind.TRANSFORM:
        twice = ", because a sink's would write every record again" if stage.sink else ""
        return f"only a transform can have a shadow{twice}; {SEPARATELY}"
    if stage.connector():
        return f"{NO_VERSIONS}; {SEPARATELY}"
    if stage.version is None:
        return (
            "the shadow's instances would also receive real records; set the stage's version to "
            'that of the stable instances, or to "" if they report none'
        )
    if version == stage.version or (stage.canary and version == stage.canary.version):
        return (
            f"version {version!r} already receives this stage's real records; remove shadow, or "
            "give it another version"
        )
    return ""
