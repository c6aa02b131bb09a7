"""Scan one table across all nodes of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial as bind

from conveyor_control.errors import ScanError
from conveyor_control.kv.base import ClusterKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import PeerChannels
from conveyor_control.scan.client import RemoteBatchStream, remote_scan_client
from conveyor_control.scan.merged_scan import SETTLE_SECONDS, MergedScan, Open, merge_scans
from conveyor_control.scan.query_handler import ScanRequest


async def cluster_scan(
    pool: PeerChannels,
    kv: ClusterKv,
    owners: Callable[[], Iterable[NodeId]],
    request: ScanRequest,
    *,
    partial: bool = False,
    settle_seconds: float = SETTLE_SECONDS,
    owners_version: Callable[[], int | None] = lambda: None,
) -> MergedScan:
    """Start scanning a table on all nodes that own a part of it.

    `owners` must return all owners in the newest assignment, including those that are down.
    Otherwise an incomplete result would appear complete. If vnodes can move, also pass
    `owners_version`, which returns the version of that assignment, so that a node that has just
    received vnodes is not missed. See `merge_scans` for the other arguments and the errors.
    """

    def sources() -> Mapping[str, Open]:
        return {f"node {node}": bind(_open, pool, kv, node, request) for node in owners()}

    return await merge_scans(
        sources,
        limit=request.limit,
        assignment_version=request.assignment_version,
        partial=partial,
        settle_seconds=settle_seconds,
        sources_version=owners_version,
    )


async def _open(
    pool: PeerChannels, kv: ClusterKv, node: NodeId, request: ScanRequest, version: int | None
) -> RemoteBatchStream:
    stream = await remote_scan_client(
        pool, kv, node, *request[:3], limit=request.limit, assignment_version=version
    )
    if stream is None:
        raise ScanError(f"node {node} has published no address")
    return stream
