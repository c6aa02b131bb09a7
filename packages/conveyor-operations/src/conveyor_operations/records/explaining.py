"""Collect the evidence about a source record from the routers and the sidecars."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from conveyor_grpc.clients import AccountsClient, RouterAdminClient
from conveyor_grpc.clients.old_servers import is_unimplemented
from conveyor_grpc.wire.accounts_pb2 import TraceRecordRequest
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_operations.dead_letters.sidecars import AWAY, Connect, Holder, possible_holders
from conveyor_operations.errors import MissingError, RejectedError
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.records.evidence import Evidence
from conveyor_operations.records.outcome import RecordOutcome
from conveyor_registry.model import Pipeline
from conveyor_registry.model.storage_ids import identity
from conveyor_sdk.carrier.lineage import OFFSET_MAX

_PARTITIONS_SHOWN = 10


async def explain_record(
    client: RouterAdminClient,
    pipeline: PipelineRef,
    connect: Connect,
    *,
    stage: str,
    partition: str | None,
    offset: int,
    timeout_s: float,
) -> RecordOutcome:
    """Return what became of a record; see `AsyncClient.explain`."""
    if not 0 <= offset <= OFFSET_MAX:
        raise RejectedError(f"an offset must be between 0 and {OFFSET_MAX}, not {offset}")
    status = await client.pipeline_status(pipeline.name, namespace=pipeline.namespace)
    source, ids = _source(status, stage), status.summary.storage_ids
    known = [one.partition for one in status.positions if one.stage == source]
    if partition is None and len(known) != 1:
        raise RejectedError(f"choose a partition of {source} with --partition", _choices(known))
    partition = known[0] if partition is None else partition
    resource = await client.get("Pipeline", pipeline.name, namespace=pipeline.namespace)
    edges = [one for one in Pipeline.parse(resource.document).edges if one.from_stage == source]
    evidence = Evidence(
        source,
        partition,
        offset,
        {identity(ids, one.stage): one.stage for one in status.stages},
        may_be_row=all(one.to_stage in status.summary.table_stages for one in edges),
    )
    request = TraceRecordRequest(
        pipeline=str(pipeline),
        incarnation=status.summary.incarnation,
        source=identity(ids, source),
        partition=partition,
        offsets=[offset],
    )
    sidecars = await possible_holders(client, str(pipeline))
    # A second round follows a row's table, or a record that moved between two responses.
    for _ in range(2):
        await asyncio.gather(
            *(_ask(one, request, evidence, connect, timeout_s) for one in sidecars)
        )
        status = await client.pipeline_status(pipeline.name, namespace=pipeline.namespace)
        positions = {one.partition: one for one in status.positions if one.stage == source}
        evidence.committed = positions.get(partition)
        found, table = evidence.outcome(), evidence.table
        if table is not None and (more := set(table.offsets) - set(request.offsets)):
            request.offsets.extend(more)
        elif found.complete:
            break
    if not (evidence.committed or evidence.reader or evidence.silent or found.steps):
        raise MissingError(
            f"partition {partition!r} of {source} does not exist, or is yet to be read",
            _choices(known),
        )
    return found


async def _ask(
    sidecar: Holder,
    request: TraceRecordRequest,
    evidence: Evidence,
    connect: Connect,
    timeout_s: float,
) -> None:
    """Add a sidecar's response to the evidence, or the reason why there is none."""
    name = sidecar.sidecar_id
    if sidecar.is_gone:
        evidence.silent[name] = "is no longer running"
    if name in evidence.silent:
        return
    async with connect(sidecar.endpoint) as channel:
        try:
            client = AccountsClient(channel, timeout_s=timeout_s)
            evidence.responses[name] = await client.trace(request)
        except AWAY as error:
            evidence.responses.pop(name, None)
            evidence.silent[name] = (
                "is too old to trace records; upgrade it to 0.3.0 or later"
                if is_unimplemented(error)
                else f"at {sidecar.endpoint} did not respond, and may know more"
            )


def _source(status: PipelineStatusResponse, stage: str) -> str:
    sources = [one.stage for one in status.stages if one.kind == "Source"]
    hint = f"--stage takes one of: {', '.join(sources)}"
    if stage and stage not in sources:
        raise MissingError(f"pipeline {status.pipeline} has no source {stage!r}", hint)
    if not stage and len(sources) != 1:
        raise RejectedError(f"pipeline {status.pipeline} has several sources", hint)
    return stage or sources[0]


def _choices(partitions: Sequence[str]) -> str:
    if not partitions:
        return "no partition has a committed position; that of a push source is SIDECAR/INSTANCE"
    more = ", …" if len(partitions) > _PARTITIONS_SHOWN else ""
    return f"these have committed positions: {', '.join(partitions[:_PARTITIONS_SHOWN])}{more}"
