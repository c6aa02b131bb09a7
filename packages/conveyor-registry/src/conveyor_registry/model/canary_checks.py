"""Rejects `version` and `canary` on stages where they cannot work or would not be safe."""

from collections.abc import Iterator

from conveyor_registry.model.pipeline import Pipeline, Stage
from conveyor_registry.model.policies import Order, Slow
from conveyor_registry.model.problem import Problem
from conveyor_registry.model.service import ServiceDocument
from conveyor_registry.model.service_kind import ServiceKind

NO_VERSIONS = "a connector or a static endpoint has no versions to choose from; remove the key"
USE_A_SWITCH = "change `version` without a canary, or use `conveyor switch`"


def check_canaries(pipeline: Pipeline) -> Iterator[Problem]:
    """Yield the errors that the pipeline's own document shows."""
    for index, stage in enumerate(pipeline.stages):
        if stage.version is not None and stage.connector():
            yield Problem.error(("spec", "stages", index, "version"), NO_VERSIONS)
        elif objection := _objection(pipeline, stage):
            yield Problem.error(("spec", "stages", index, "canary"), objection)


def check_version(stage: Stage, index: int, document: ServiceDocument | None) -> Iterator[Problem]:
    """Yield an error if the stage's service document rules out a choice of version."""
    if (
        stage.version is not None
        and document
        and (document.spec.endpoint or document.spec.connector)
    ):
        yield Problem.error(("spec", "stages", index, "version"), NO_VERSIONS)


def _objection(pipeline: Pipeline, stage: Stage) -> str:
    if stage.canary is None:
        return ""
    if stage.connector():
        return NO_VERSIONS
    if stage.kind is ServiceKind.SOURCE:
        return f"a source receives no records to share with a canary; {USE_A_SWITCH}"
    if stage.version is None:
        return (
            "a canary needs a stable version to return to; set `version` on the stage, or"
            ' `version: ""` if the current instances report none'
        )
    if stage.version == stage.canary.version:
        return f"{stage.version!r} is already the stage's version; remove `canary` or name another"
    return next(_unsafe_edges(pipeline, stage), "")


def _unsafe_edges(pipeline: Pipeline, stage: Stage) -> Iterator[str]:
    for edge in pipeline.edges:
        if edge.to_stage != stage.id:
            continue
        if edge.slow in (Slow.DROP, Slow.DEAD_LETTER):
            yield (
                f"edge {edge.id} has slow: {edge.slow}, so a slow canary would cost records; use"
                " slow: block or slow: spill"
            )
        if edge.order is not Order.NONE and stage.kind is ServiceKind.SINK:
            yield (
                f"edge {edge.id} is ordered, and a sink's canary could write later records ahead"
                f" of one that it rejects; {USE_A_SWITCH}"
            )
