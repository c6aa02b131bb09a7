"""Determines what a stage's shadow is, and which registered services may run it."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

from conveyor_raft.router.records import PipelineRecord, ServiceHealth, ServiceRecord
from conveyor_registry.core.matching import Facts, choice_of, fits
from conveyor_registry.model import ServiceDocument, Stage
from conveyor_registry.model.shadow_checks import NO_VERSIONS, SEPARATELY


class Shadow(NamedTuple):
    """A stage's effective shadow.

    Attributes:
        comparison: Changes whenever earlier results no longer apply, but not on a pause.
    """

    comparison: str
    version: str
    share: float
    config: Mapping[str, str]


class ShadowServices(NamedTuple):
    """The services that may receive copies, or why there are none and what to do about it."""

    usable: Sequence[ServiceRecord] = ()
    problem: str = ""
    remedy: str = ""


def shadow_of(stage: Stage, document: ServiceDocument | None, incarnation: int) -> Shadow | None:
    """Return a stage's shadow, if it has one. Routers and sidecars compute the same value."""
    if (policy := stage.shadow) is None:
        return None
    stable = dict(stage.resolved(document).config)
    config = stable | (policy.config or {})
    parts = [incarnation, stage.id, stage.service, stage.version, policy.version, stable, config]
    digest = blake2b(json.dumps(parts, sort_keys=True).encode(), digest_size=8).hexdigest()
    return Shadow(digest, policy.version, policy.share, config)


def shadow_services(
    facts: Facts,
    pipeline: PipelineRecord,
    stage: Stage,
    document: ServiceDocument | None,
    version: str,
) -> ShadowServices:
    """Find the services that would match a stage if it asked for the shadow's version."""
    if document is not None and (document.spec.endpoint or document.spec.connector):
        return ShadowServices((), NO_VERSIONS, f"remove `shadow`, and {SEPARATELY}")
    namespace = pipeline.pipeline_id.partition("/")[0]
    match = None if document is None else choice_of(document)
    found = [
        one
        for one in facts.services.values()
        if one.version == version and one.namespace == namespace and one.described
        if one.service_type.value == stage.kind and one.health is not ServiceHealth.UNHEALTHY
        if (one.service_name == stage.service if match is None else fits(one, match))
        if (sidecar := facts.sidecars.get(one.sidecar_id)) is not None
        if sidecar.health is not ServiceHealth.UNHEALTHY and not sidecar.draining
    ]
    name = f"version {version!r} of {stage.service}"
    if not found:
        remedy = f"start it beside a sidecar of namespace {namespace}, or remove `shadow`"
        return ShadowServices((), f"{name} has no healthy instance", remedy)
    # `bounded` marks a transform that holds records until a window or the input ends.
    if any(one.transactional or one.bounded for one in found):
        problem = f"{name} keeps state or uses a database, which copies would change"
        return ShadowServices((), problem, f"remove `shadow`, and {SEPARATELY} and database")
    if stage.id in pipeline.table_stages and not all(one.accepts_tables for one in found):
        problem = f"{name} does not accept tables, unlike the stable version"
        return ShadowServices((), problem, f"make its handler take a table, or {SEPARATELY}")
    return ShadowServices(sorted(found, key=lambda one: one.service_id))
