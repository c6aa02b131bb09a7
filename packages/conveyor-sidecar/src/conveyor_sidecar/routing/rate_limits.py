"""Adds a manifest's rate limits to the engine's table, and shortens the queues that feed them.

With the default queues, a stage at 40 records per second would have minutes of records in flight,
and a pause, a checkpoint or a shutdown would have to wait for them.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_registry import model
from conveyor_registry.model.rate_limit import limit_key
from conveyor_sidecar.core import table as routes

_QUEUE_MIN = 4


def with_rate_limits(manifest: model.Pipeline, pipeline: routes.Pipeline) -> routes.Pipeline:
    """Return the pipeline with the limits of its manifest."""
    stages = dict(pipeline.stages)
    for stage in manifest.stages:
        if (rate := stage.rate_limit) is not None:
            group = stage.rate_limit_group or ""
            key = limit_key(pipeline.name, stage.id, group)
            limit = routes.RateLimit(key, rate.per_second, str(rate), group, rate.counts_batches)
            stages[stage.id] = replace(stages[stage.id], rate_limit=limit)
    return with_short_queues(replace(pipeline, stages=stages))


def with_short_queues(pipeline: routes.Pipeline) -> routes.Pipeline:
    """Return the pipeline with about a second of records in each queue upstream of a limit."""
    stages, edges = dict(pipeline.stages), list(pipeline.edges)
    pending: list[tuple[str, int]] = []
    for name, stage in stages.items():
        if (limit := stage.rate_limit) is not None:
            size = stage.batch.records if limit.counts_batches else 1
            pending.append((name, max(_QUEUE_MIN, size, int(limit.per_second * size))))
    totals: dict[str, int] = {}
    while pending:
        name, records = pending.pop()
        if records >= totals.get(name, records + 1):
            continue
        totals[name] = records
        each = 2 * records // max(2, pipeline.size_of(name))
        stages[name] = replace(stages[name], queue_records=max(_QUEUE_MIN, each))
        for index, edge in enumerate(edges):
            # Other edges are meant to absorb a backlog without holding up the producer.
            if edge.consumer == name and edge.slow is routes.Slow.BLOCK and edge.condition is None:
                edges[index] = replace(edge, queue_records=records)
                pending.append((edge.producer, records))
    return replace(pipeline, stages=stages, edges=tuple(edges))
