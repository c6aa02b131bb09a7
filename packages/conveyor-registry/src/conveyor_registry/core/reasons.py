"""Status reasons that explain why a pipeline is waiting or has too few instances.

Each reason names the stage and the obstacle. If a service name looks misspelled, it also suggests
the closest registered name. These strings are stored in the replicated state.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from conveyor_registry.core.matching import Candidate, Matcher, ServiceKey
from conveyor_registry.model import Pipeline, Stage

_NEAREST = "; the nearest registered name is "


def pointed_out(reason: str) -> str:
    """Return the service name that a reason suggests, or an empty string."""
    return reason.partition(_NEAREST)[2].strip("'")


def why_missing(
    matcher: Matcher,
    pipeline: Pipeline,
    stage: Stage,
    candidates: Sequence[Candidate],
    said: str = "",
) -> str:
    """Return why a stage has no instance.

    The previous reason (`said`) is kept while the name that it suggests is still registered, so the
    reason does not change each time a slightly closer name appears.
    """
    what = f"stage {stage.id!r} waits: "
    if candidates:
        return what + "; ".join(one.obstacle for one in candidates)
    if matcher.is_static(pipeline.namespace, stage):
        return what + f"no sidecar of namespace {pipeline.namespace!r} is registered"
    if stage.version is not None:
        others = matcher.candidates(pipeline.namespace, stage.model_copy(update={"version": None}))
        if versions := sorted({repr(one.service.version) for one in others}):
            return what + (
                f"no instance of {stage.service!r} has version {stage.version!r} (registered:"
                f" {', '.join(versions[:5])}); start one, or change the stage's `version`"
            )
    reason = f"no {stage.kind.value} named {stage.service!r} is registered"
    if matcher.document(pipeline.namespace, stage.kind, stage.service) is not None:
        reason += " (its document is applied, but no registered service matches it)"
    elsewhere = matcher.namespaces(stage.kind, stage.service)
    if elsewhere:
        reason += (
            f" in namespace {pipeline.namespace!r}, but in {elsewhere[0]!r};"
            " a pipeline uses the services of its own namespace"
        )
        return what + reason
    close = matcher.nearest(pipeline.namespace, stage.kind, stage.service)
    if said.startswith(what + reason + _NEAREST) and matcher.is_offered(
        pipeline.namespace, stage.kind, pointed_out(said)
    ):
        return said
    return what + reason + (f"{_NEAREST}{close!r}" if close else "")


def why_short(
    pipeline: Pipeline,
    placement: Mapping[str, Mapping[int, Candidate]],
    candidates: Mapping[str, Sequence[Candidate]],
    leaving: Mapping[str, Mapping[int, ServiceKey]],
) -> str:
    """Return why stages have too few or unhealthy instances, or `""` if none does.

    `leaving` has the instances that must drain before others take over.
    """
    short = []
    for stage in pipeline.stages:
        chosen, found = placement[stage.id], candidates[stage.id]
        ailing = [one.obstacle for one in chosen.values() if one.obstacle]
        keys = leaving[stage.id].values()
        ends = [one.obstacle for one in found if one.obstacle and one.key in keys]
        if ends:
            short.append(f"stage {stage.id!r} moves after draining: {'; '.join(ends)}")
        elif ailing:
            short.append(f"stage {stage.id!r} has no other instance: {'; '.join(ailing)}")
        elif stage.parallelism is not None and len(chosen) < stage.parallelism:
            usable = sum(one.usable for one in found)
            short.append(
                f"stage {stage.id!r} runs {len(chosen)} of {stage.parallelism} instances:"
                f" {usable} usable services are registered"
            )
    return "; ".join(short)
