"""Collect a comparison's counts and mismatches from the sidecars."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.clients.shadows import ShadowsClient
from conveyor_grpc.errors import NotReadyError
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_operations.dead_letters.sidecars import AWAY, Connect, Holder, possible_holders
from conveyor_operations.errors import MissingError, RejectedError
from conveyor_operations.shadows.differences import Differ, FieldDifference
from conveyor_operations.shadows.fields import UnreadableTableError
from conveyor_operations.shadows.report import ComparisonReport
from conveyor_registry.model import Pipeline

POLL_S = 0.25


async def compare_shadow(
    client: RouterAdminClient,
    pipeline: str,
    stage: str,
    connect: Connect,
    *,
    differ: Differ,
    for_s: float | None,
    limit: int,
    timeout_s: float,
) -> ComparisonReport:
    """Compare a stage with its shadow.

    Args:
        client: A client for the routers.
        pipeline: The pipeline, as `namespace/name`.
        stage: The stage, which may be empty if only one has a shadow.
        connect: Returns a channel to a sidecar.
        differ: The fields to ignore and to hide.
        for_s: Count only the results of the next so many seconds, instead of all so far.
        limit: How many differing records to list.
        timeout_s: The timeout of each request, and of the wait for copies in flight.

    Raises:
        MissingError: There is no such shadow.
        RejectedError: Several stages have one.
    """
    namespace, _, name = pipeline.partition("/")
    document = (await client.get("Pipeline", name, namespace=namespace)).document
    report = ComparisonReport(pipeline, *_versions(Pipeline.parse(document), stage), limit)
    found = await client.shadows.find(pipeline, report.stage)
    report.problems += filter(None, [found.problem])
    stages = (await client.pipeline_status(name, namespace=namespace)).stages
    running = {
        each.instance.sidecar_id
        for one in stages
        if one.stage == report.stage
        for each in one.instances
    }

    async def collect(sidecar: Holder) -> None:
        async with connect(sidecar.endpoint) as channel:
            shadows = ShadowsClient(channel, timeout_s=timeout_s)
            reader = ComparisonReader(shadows, found.comparison, differ, report)
            try:
                await reader.collect(for_s, timeout_s)
            except AWAY as error:
                if reader.run or not running or sidecar.sidecar_id in running:
                    why = f"no results from {sidecar.endpoint}; check that it is up and upgraded"
                    why = error.message if isinstance(error, NotReadyError) else why
                    report.gaps.append(f"sidecar {sidecar.sidecar_id}: {why}")

    sidecars = [one for one in await possible_holders(client, pipeline) if not one.is_gone]
    for outcome in await asyncio.gather(*map(collect, sidecars), return_exceptions=True):
        if outcome is not None:
            raise outcome
    return report


def _versions(pipeline: Pipeline, stage: str) -> tuple[str, str, str]:
    """Return the chosen stage's ID, its version and its shadow's version."""
    shadowed = {
        one.id: (one.id, one.version or "", one.shadow.version)
        for one in pipeline.stages
        if one.shadow
    }
    if not shadowed:
        hint = 'add `shadow: {version: "NEW"}` to a transform stage'
        raise MissingError(f"pipeline {pipeline.name!r} has no shadow", hint)
    hint = f"use {' or '.join(f'{pipeline.name}/{one}' for one in shadowed)}"
    if stage and stage not in shadowed:
        raise MissingError(f"pipeline {pipeline.name!r} has no shadow at stage {stage!r}", hint)
    if not stage and len(shadowed) > 1:
        raise RejectedError(f"pipeline {pipeline.name!r} has several shadows", hint)
    return shadowed[stage or next(iter(shadowed))]


class ComparisonReader:
    """Adds one sidecar's results to a report."""

    def __init__(
        self, client: ShadowsClient, comparison: str, differ: Differ, report: ComparisonReport
    ) -> None:
        self._client = client
        self._comparison = comparison
        self._differ = differ
        self._report = report
        self._after = self._decoded = 0
        self.run = ""

    async def collect(self, for_s: float | None, settle_s: float) -> None:
        """Read the results, waiting up to `settle_s` for the copies that are in flight.

        Raises:
            ControlError: The results are incomplete.
        """
        clock, report = asyncio.get_running_loop().time, self._report
        state, before = await self._read(), Counter[str]()
        if for_s is not None:
            self._after, before = state.latest, Counter({**state.counts, "in_flight": 0})
            end_s = clock() + for_s
            while clock() < end_s:
                await asyncio.sleep(POLL_S)
                await self._decode_through(state.latest)
                state = await self._read()
        first, end_s = state, clock() + settle_s
        target = _responses(first) + first.counts["in_flight"]
        while state.counts["in_flight"] and _responses(state) < target and clock() < end_s:
            await asyncio.sleep(POLL_S)
            state = await self._read()
        await self._decode_through(state.latest)
        counts = Counter(dict(state.counts)) - before
        report.equal += counts.pop("identical", 0)
        counts["not_retained"] = counts.pop("mismatched", 0) - self._decoded
        for reason, records in counts.items():
            report.not_compared[reason] = report.not_compared.get(reason, 0) + records
        if counts["failed"]:
            report.problems.append(f"last failed call: {state.last_error}")
        if counts["in_flight"] and _responses(state) == _responses(first):
            raise NotReadyError(f"the shadow has not responded for {settle_s:g} s")

    async def _read(self, after: int | None = None) -> wire.ReadComparisonResponse:
        request = wire.ReadComparisonRequest(
            pipeline=self._report.pipeline, comparison=self._comparison, after=after
        )
        response = await self._client.read(request)
        if self.run not in {"", response.run}:
            raise NotReadyError("it restarted or the shadow was changed; run the command again")
        self.run = response.run
        return response

    async def _decode_through(self, latest: int) -> None:
        while self._after < latest:
            response = await self._read(self._after)
            page = [one for one in response.mismatches if one.number <= latest]
            self._after = page[-1].number if page else latest
            # In a thread, so that the requests to other sidecars do not time out.
            decoded = await asyncio.to_thread(self._decode, page)
            for mismatch, differences in zip(page, decoded, strict=True):
                self._decoded += mismatch.rows or 1
                if differences is None:
                    self._report.not_compared["unreadable"] += mismatch.rows or 1
                else:
                    self._report.add(mismatch, differences)

    def _decode(self, page: Sequence[wire.Mismatch]) -> list[list[FieldDifference] | None]:
        found: list[list[FieldDifference] | None] = []
        for mismatch in page:
            try:
                found.append(self._differ.differences(mismatch))
            except UnreadableTableError:
                found.append(None)
        return found


def _responses(state: wire.ReadComparisonResponse) -> int:
    return sum(state.counts[result] for result in ("identical", "mismatched", "failed"))
