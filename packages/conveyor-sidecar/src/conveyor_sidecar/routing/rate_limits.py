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
    """Return the pipeline with its limits, and with about a second of records in each queue."""
    stages = dict(pipeline.stages)
    pending: list[tuple[str, int]] = []
    for stage in manifest.stages:
        if (rate := stage.rate_limit) is not None:
            group = stage.rate_limit_group or ""
            key = limit_key(pipeline.name, stage.id, group)
            limit = routes.RateLimit(key, rate.per_second, str(rate), group, rate.counts_batches)
            stages[stage.id] = replace(stages[stage.id], rate_limit=limit)
            size = stages[stage.id].batch.records if rate.counts_batches else 1
            pending.append((stage.id, max(_QUEUE_MIN, size, int(rate.per_second * size))))
    edges = list(pipeline.edges)
    while pending:
        name, records = pending.pop()
        if records >= (stages[name].queue_records or records + 1):
            continue
        stages[name] = replace(stages[name], queue_records=records)
        for index, edge in enumerate(edges):
            # Other edges are meant to absorb a backlog without holding up the producer.
            if edge.consumer == name and edge.slow is routes.Slow.BLOCK and edge.condition is None:
                edges[index] = replace(edge, queue_records=records)
                pending.append((edge.producer, records))
    return replace(pipeline, stages=stages, edges=tuple(edges))
