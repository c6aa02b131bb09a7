"""Checks that each `loadBalancing` setting can have an effect on its stage."""

from collections.abc import Iterator

from conveyor_registry.model.load_balancing import LoadBalancing, Strategy
from conveyor_registry.model.pipeline import Pipeline
from conveyor_registry.model.policies import Order
from conveyor_registry.model.problem import Problem
from conveyor_registry.model.service_kind import ServiceKind


def check_load_balancing(pipeline: Pipeline) -> Iterator[Problem]:
    """Yield an error for each setting that does not fit its stage or the edges into it."""
    for index, stage in enumerate(pipeline.stages):
        if (policy := stage.load_balancing) is None:
            continue
        orders = {edge.order for edge in pipeline.edges if edge.to_stage == stage.id}
        is_source = stage.kind is ServiceKind.SOURCE
        for key, message in _of_source(policy) if is_source else _of_consumer(policy, orders):
            yield Problem.error(("spec", "stages", index, "loadBalancing", key), message)


def _of_source(policy: LoadBalancing) -> Iterator[tuple[str, str]]:
    for key, value in (("strategy", policy.strategy), ("preferOwnZone", policy.prefer_own_zone)):
        if value is not None:
            yield key, "does not apply to a source; set it on the stage that receives the records"


def _of_consumer(policy: LoadBalancing, orders: set[Order]) -> Iterator[tuple[str, str]]:
    hashes = policy.strategy is Strategy.CONSISTENT_HASH
    is_ordered = bool(orders - {Order.NONE})
    if policy.partition_zones is not None:
        yield "partitionZones", "applies only to sources; use `zones`"
    if hashes and not is_ordered:
        yield "strategy", "consistent-hash needs `order: key` on an edge into this stage"
    if policy.zones and is_ordered and not hashes:
        yield "zones", "an ordered edge follows zones only with `strategy: consistent-hash`"
    if is_ordered and Order.NONE not in orders:
        if policy.strategy and not hashes:
            yield "strategy", "the edges into this stage are ordered; use consistent-hash"
        if policy.prefer_own_zone:
            yield "preferOwnZone", "an ordered edge sends a key to one instance; use `zones`"
