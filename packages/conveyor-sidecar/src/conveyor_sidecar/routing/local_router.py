"""The sidecar's interface to its local services: liveness, calls and source streams.

It is a facade over `ServiceWatch` (liveness), `ServiceCalls` (transforms, sinks and lookups) and
`SourceStreams`. It also withdraws a service that its process turns out not to implement. A
withdrawn service is down for the engine and is registered as unhealthy until its process is, or may
have been, replaced.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

from conveyor_grpc.convert.positions import plan_message
from conveyor_sdk.carrier import StreamLimits
from conveyor_sdk.wire import source_pb2
from conveyor_sidecar.core import effects
from conveyor_sidecar.core.events import Event
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.cpu_demand import CpuDemand
from conveyor_sidecar.discovery.reflection import FoundProcess
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import LocalService, RoutingTable
from conveyor_sidecar.routing.services.pause_notices import send_pause
from conveyor_sidecar.routing.services.pushed_sources import PushedSources
from conveyor_sidecar.routing.services.replaced_processes import ReplacedProcesses
from conveyor_sidecar.routing.services.secrets import Secrets
from conveyor_sidecar.routing.services.service_calls import ServiceCalls
from conveyor_sidecar.routing.services.service_connections import ServiceConnections
from conveyor_sidecar.routing.services.service_watch import ServiceWatch
from conveyor_sidecar.routing.services.source_streams import SourceStreams
from conveyor_sidecar.routing.services.static_endpoints import StaticEndpoints

logger = logging.getLogger(__name__)


class LocalRouter:
    """Performs the engine's effects on local services."""

    def __init__(
        self,
        pool: ClientPool,
        table: RoutingTable,
        post: Callable[[Event], None],
        *,
        sidecar_id: str,
        on_withdrawn: Callable[[str, str], None],
        demand: CpuDemand,
        streams: StreamLimits | None = None,
        secrets_dir: Path | None = None,
    ) -> None:
        self._on_withdrawn = on_withdrawn
        self._table = table
        self._sidecar_id = sidecar_id
        self.secrets = Secrets(secrets_dir, self._secrets_changed)
        self._statics = StaticEndpoints(pool, self.secrets.value)
        self._lines = ServiceConnections(pool, streams)
        self.pause = partial(send_pause, table, self._lines)
        self._watch = ServiceWatch(
            pool,
            post,
            self._lines,
            is_read=self._is_read,
            connect=self._statics.connect,
            on_down=self._on_down,
        )
        self._replaced = ReplacedProcesses(pool, self._process_gone)
        self._pool = pool
        self.calls = ServiceCalls(
            pool,
            table,
            post,
            sidecar_id=sidecar_id,
            withdraw=self._withdraw,
            lines=self._lines,
        )
        self.sources = SourceStreams(
            pool,
            table,
            post,
            sidecar_id=sidecar_id,
            withdraw=self._withdraw,
            key_hashes=self.calls.key_hashes,
            lines=self._lines,
            on_over=self._watch.stream_over,
            demand=demand,
        )
        self.pushed = PushedSources(table, post, self.calls.key_hashes)

    def update(self, services: Mapping[str, LocalService]) -> None:
        """Adopt the services of a routing table that has just been applied."""
        self.secrets.watch(self._table.routes.table, self._sidecar_id)
        self._statics.update(one.static for one in services.values() if one.static is not None)
        self.calls.update()
        pushed = {name: service for name, service in services.items() if service.push}
        self.pushed.update(pushed)
        self._watch.update({name: one for name, one in services.items() if name not in pushed})

    async def look_again(self) -> None:
        """Reload all secrets."""
        await self.secrets.look_again()
        await self._statics.look_again()

    @property
    def problems(self) -> dict[tuple[str, str], str]:
        """The missing secret or the connection error that blocks each (pipeline, stage)."""
        routes = self._table.routes
        return {
            (pipeline.name, instance.stage): problem
            for pipeline in routes.table.pipelines.values()
            for instance in pipeline.instances
            if instance.sidecar_id == self._sidecar_id
            and (service := routes.services.get(instance.service_id)) is not None
            and (problem := self._statics.problem(service.endpoint))
        } | self.secrets.problems

    def found(self, processes: Iterable[FoundProcess]) -> None:
        """Note the processes that responded to the latest scan."""
        self._replaced.look(processes)

    def restore(self, service_id: str) -> None:
        """Restore a withdrawn service because its process was replaced."""
        self._watch.restore(service_id)

    def open_source(self, effect: effects.OpenSource) -> None:
        """Open a stream to a source, whether it is read or pushed."""
        service = self._table.routes.services.get(effect.service_id)
        (self.pushed if service is not None and service.push else self.sources).open(effect)

    def close_source(self, effect: effects.CloseSource) -> None:
        """Close a source stream."""
        if not self.pushed.close_source(effect.source, effect.stream):
            self.sources.close_source(effect.source, effect.stream)

    def open_partition(self, effect: effects.OpenPartition) -> None:
        """Ask the source to read a partition."""
        opening = source_pb2.OpenPartition(
            partition=effect.partition,
            resume=effect.resume,
            assignment_term=effect.term,
            from_start=effect.from_start,
            cut_plan=plan_message(*effect.cut_plan),
            committed=effect.committed,
        )
        self._send(effect.source, effect.stream, source_pb2.ReadRequest(open=opening))

    def revoke_partition(self, effect: effects.RevokePartition) -> None:
        """Ask the source to stop reading a partition."""
        revoke = source_pb2.RevokePartition(partition=effect.partition)
        self._send(effect.source, effect.stream, source_pb2.ReadRequest(revoke=revoke))

    def grant_credit(self, effect: effects.GrantSourceCredit) -> None:
        """Allow the source to send up to these cumulative limits."""
        request = source_pb2.ReadRequest()
        request.credit.records_limit = effect.records_limit
        request.credit.bytes_limit = effect.bytes_limit
        self._send(effect.source, effect.stream, request)

    def ended_up_to(self, effect: effects.EndedUpTo) -> None:
        """Tell the source which position is committed, so that it can discard older data."""
        ended = source_pb2.Ended(partition=effect.partition, position=effect.position)
        self._send(effect.source, effect.stream, source_pb2.ReadRequest(ended=ended))

    async def close(self) -> None:
        """Close all streams and calls without posting events."""
        await self._replaced.close()
        await self._watch.close()
        await self.sources.close()
        await self.calls.close()
        await self._lines.close()

    def statistics(self) -> dict[str, float]:
        """Return the service metrics by name."""
        return {
            "services_up": len(self._watch.up),
            "source_streams": self.sources.open_streams,
            "lookup_cache_bytes": self.calls.cached_bytes,
            **self._lines.statistics(),
        }

    def _secrets_changed(self, stages: set[tuple[str, str]]) -> None:
        self.calls.forget_secrets()
        self.sources.forget_secrets(stages)

    def _send(self, source: InstanceKey, stream: int, request: source_pb2.ReadRequest) -> None:
        if not self.pushed.send(source, stream, request):
            self.sources.send(source, stream, request)

    def _is_read(self, service_id: str) -> bool:
        return self.sources.is_read(service_id)

    def _on_down(self, endpoint: str) -> None:
        self.calls.finish_streams(endpoint)

    async def _process_gone(self, endpoint: str) -> None:
        """Close all connections to a dead process, which fails the calls on them."""
        self._lines.end(endpoint)
        await self._pool.discard(endpoint)

    def _withdraw(self, service_id: str, reason: str) -> None:
        logger.warning("service %s is withdrawn: %s", service_id, reason)
        self._watch.withdraw(service_id, reason)
        self._on_withdrawn(service_id, reason)
