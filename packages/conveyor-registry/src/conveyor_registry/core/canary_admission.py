"""Decide whether a service can run as a canary beside a stage's stable instances.

A canary that is not admitted gets no records, and the stable instances are unaffected.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from conveyor_raft.router.records import ServiceRecord, ServiceType
from conveyor_registry.core.matching import Candidate
from conveyor_registry.model import Pipeline
from conveyor_registry.model.policies import Delivery

_SHARED_TRAITS = (
    "idempotent",
    "transactional",
    "prepared_timeout_ms",
    "accepts_tables",
    "needs_order",
    "needs_partition_order",
    "needs_stable_offsets",
)
"""The delivery guarantee and the record IDs depend on these."""


def admitted_canaries(
    pipeline: Pipeline, found: Sequence[Candidate], stable: Iterable[Candidate]
) -> list[Candidate]:
    """Return those candidates of the canary's version that can run beside the stable ones."""
    services = [one.service for one in stable]
    return [o for o in found if o.usable and not canary_objection(pipeline, o.service, services)]


def canary_objection(
    pipeline: Pipeline, canary: ServiceRecord, stable: Iterable[ServiceRecord]
) -> str:
    """Return why a service cannot be a canary, or an empty string if it can."""
    model = next(iter(stable), None)
    if model is None:
        return "the stage has no stable instance to return failed records to"
    if canary.version == model.version:  # Its service document was changed after the apply.
        return "a connector or a static endpoint has no versions to choose from"
    if _keeps_state(canary) or _keeps_state(model):
        return "the stage keeps state, which a rollback could not restore"
    if traits := [one for one in _SHARED_TRAITS if getattr(canary, one) != getattr(model, one)]:
        return f"{canary.service_id} differs from the stable version in {', '.join(traits)}"
    if pipeline.delivery is Delivery.EXACTLY_ONCE and canary.database != model.database:
        return f"{canary.service_id} does not report the stable version's database"
    return ""


def _keeps_state(service: ServiceRecord) -> bool:
    if service.service_type is ServiceType.SINK:
        return service.hears_of_end
    return service.transactional or service.bounded
