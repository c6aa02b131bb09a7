"""A sidecar's shadows: follows the routing table, observes calls and serves `Shadows`.

Copies use their own connections, take no credit and post no event to the engine.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import grpc

from conveyor_grpc.errors import RefusedError, from_rpc_error
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_grpc.wire.shadows_pb2_grpc import ShadowsServicer, ShadowsStub
from conveyor_sdk.wire.record_pb2 import Call
from conveyor_sdk.wire.transform_pb2 import TransformResponse
from conveyor_sidecar.audit_log import CallAudit
from conveyor_sidecar.core.account.statistics import EngineStatistics
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import CallFailed, CallFinished
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing import ClientPool, LocalRouter
from conveyor_sidecar.routing.routing_table import Routes
from conveyor_sidecar.routing.table_outputs import TABLE_OUTPUTS
from conveyor_sidecar.shadows.comparison import Comparison, Environment
from conveyor_sidecar.shadows.directory import Directory
from conveyor_sidecar.shadows.outcomes import settled
from conveyor_sidecar.shadows.relay import Relay

logger = logging.getLogger(__name__)

SERVICE = "conveyor.control.v1.Shadows"
STOPPED_MAX = 8
"""How many stages keep their results while their pipelines are paused or completed."""


class Shadows(ShadowsServicer):
    """The comparisons of the local stages, and the relay to the local shadows.

    Args:
        sidecar_id: This sidecar's ID.
        local: The local services, whose calls are observed.
        directory: Finds shadow instances.
        pools: Dedicated connections to local services and to peers. The caller closes them.
        is_busy: Returns whether the sidecar needs most of its core.
    """

    def __init__(
        self,
        sidecar_id: str,
        local: LocalRouter,
        directory: Directory,
        pools: tuple[ClientPool, ClientPool],
        is_busy: Callable[[], bool],
    ) -> None:
        self._sidecar_id = sidecar_id
        self._calls = local.calls
        self._services, self._peers = pools
        self._relay = Relay(sidecar_id, directory, self._services, local.secrets.value)
        self._environment = Environment(directory, self._send, is_busy, OwnedTasks())
        self._routes = Routes()
        self._running: dict[tuple[str, str], Comparison] = {}
        self._stopped: dict[tuple[str, str], Comparison] = {}

    def on_routes(self, routes: Routes) -> None:
        """Start and stop comparisons according to a new routing table."""
        known = self._stopped | self._running
        self._routes, self._running = routes, {}
        for key, facts in routes.stages.items():
            comparison = known.pop(key, None)
            if facts.shadow is None:
                continue
            if comparison is None or comparison.name != facts.shadow.comparison:
                comparison = Comparison(*key, facts.shadow.comparison, self._environment)
            stage, manifest_stage = routes.call_names(*key)
            comparison.queue.share = facts.shadow.share
            comparison.header = Call(
                pipeline=key[0],
                stage=stage,
                manifest_stage=manifest_stage,
                sidecar=self._sidecar_id,
                incarnation=facts.incarnation,
                seeks=facts.seeks,
                table_output=TABLE_OUTPUTS[facts.table_output],
                dead_letter_routes=True,
                last_attempt=True,
            )
            self._running[key] = comparison
        self._stopped = dict(list(known.items())[-STOPPED_MAX:])
        self._calls.on_result = self._observe if self._running else None

    def add_reports(self, statistics: EngineStatistics) -> EngineStatistics:
        """Add the comparisons' policy reports to the statistics of their stages."""
        for key, comparison in self._running.items():
            if key in statistics.open:
                statistics.open[key].policies.append(comparison.report())
        return statistics

    async def close_unused(self) -> None:
        """Close the connections to instances that no longer exist."""
        instances = self._environment.directory.instances
        await self._services.retain({one.service_endpoint for one in instances})
        await self._peers.retain({one.sidecar_endpoint for one in instances})

    async def close(self) -> None:
        """Discard all copies without waiting for the shadows."""
        self._calls.on_result = None
        await self._environment.tasks.close()

    async def CallShadow(  # noqa: N802
        self, request: wire.CallShadowRequest, context: Context
    ) -> wire.CallShadowResponse:
        """Pass another sidecar's copies to a local shadow."""
        return wire.CallShadowResponse(outcomes=await self._relay.call(request))

    async def ReadComparison(  # noqa: N802
        self, request: wire.ReadComparisonRequest, context: Context
    ) -> wire.ReadComparisonResponse:
        """Return a comparison's results, and audit the disclosure of records."""
        for one in (self._stopped | self._running).values():
            if (one.pipeline, one.name) == (request.pipeline, request.comparison):
                response = one.read(request.after if request.HasField("after") else None)
                if page := response.mismatches:
                    what = f"mismatches {page[0].number}-{page[-1].number}"
                    audit = CallAudit("ReadComparison", context)
                    audit.log("compare", f"{one.pipeline}/{one.stage}, {what}")
                return response
        return wire.ReadComparisonResponse()

    def _observe(self, call: CallService, result: CallFinished | CallFailed) -> None:
        pipeline, stage, index = call.instance
        comparison = self._running.get((pipeline, stage))
        if comparison is None:
            return
        try:
            running = self._routes.table.pipelines[pipeline]
            attempts = running.stages[stage].retry.attempts
            is_canary = (isinstance(result, CallFailed) or bool(result.failures)) and any(
                one.canary and one.index == index for one in running.instances_of(stage)
            )
            comparison.offer(settled(call, result, attempts, is_canary=is_canary))
        except Exception:  # A failing shadow must not affect delivery.
            logger.exception("stopping the shadow of %s/%s after an error", pipeline, stage)
            del self._running[pipeline, stage]

    async def _send(
        self, instance: wire.ShadowInstance, request: wire.CallShadowRequest
    ) -> TransformResponse:
        if instance.sidecar_id == self._sidecar_id:
            return await self._relay.call(request)
        stub = ShadowsStub(self._peers.channel(instance.sidecar_endpoint))
        try:
            return (await stub.CallShadow(request)).outcomes
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise RefusedError("its sidecar does not support shadows; upgrade it") from error
            raise from_rpc_error(error, instance.sidecar_endpoint) from error
