"""The reference of Prometheus metrics, from the collectors that serve them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator

from prometheus_client.core import Metric

from conveyor_router.metrics import RouterCollector
from conveyor_router.testing import router_cluster
from conveyor_sidecar.core.account.statistics import EngineStatistics
from conveyor_sidecar.metrics import PROCESS_METRICS, EngineCollector
from reference.markdown import code_list, table

INTRODUCTION = """\
# Metrics reference

This page lists the Prometheus metrics of routers and sidecars. To enable them and to set up alerts,
see [Monitor a cluster](../monitoring.md)."""

RAFT = """\
A router also serves the [metrics of its Raft node](../operate-raft.md#metrics) with the prefix
`conveyor_raft_`. They have the names of `RaftNode.statistics()`, and durations are in
microseconds."""

PIPELINES = (
    "Each sidecar reports the stages and edges that it runs. Sum counters over all sidecars."
)


def page() -> Iterator[str]:
    """Yield the tables for routers, sidecars and pipelines."""
    router = asyncio.run(_router_metrics())
    sidecar = list(
        EngineCollector(EngineStatistics, lambda: dict.fromkeys(PROCESS_METRICS, 0.0)).collect()
    )
    yield INTRODUCTION
    yield "## Routers"
    yield _table(one for one in router if not one.name.startswith("conveyor_raft_"))
    yield RAFT
    yield "## Sidecars"
    yield _table(one for one in sidecar if one.name.startswith("conveyor_sidecar_"))
    yield "## Pipelines"
    yield PIPELINES
    yield _table(one for one in sidecar if not one.name.startswith("conveyor_sidecar_"))


async def _router_metrics() -> list[Metric]:
    async with router_cluster() as (router,):
        # The backup metrics appear only after the first backup.
        router.plane.backup_s = router.plane.documents_s = 0.0
        return list(RouterCollector(router.plane, router.server.statistics).collect())


def _table(families: Iterable[Metric]) -> str:
    rows = (
        (
            f"`{family.name}{'_total' if family.type == 'counter' else ''}`",
            family.type,
            # A family without samples has no public way to list its labels.
            code_list(getattr(family, "_labelnames", ())),
            family.documentation,
        )
        for family in families
    )
    return table(("Metric", "Type", "Labels", "Description"), rows)
