"""One stage in a worker: its service, and the description that `Describe` returns from memory."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

from conveyor_connectors.catalog import Catalog
from conveyor_connectors.connector import Connector
from conveyor_connectors.host import traits
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.stages import StageRejectedError, prepare, problem_text, unavailable
from conveyor_connectors.stage import Stage
from conveyor_sdk.handlers.calls.failures import handler_errors
from conveyor_sdk.handlers.definition import Options, Service
from conveyor_sdk.handlers.push_source import PushSource
from conveyor_sdk.wire import info_pb2
from conveyor_sdk.wire.connectors_pb2 import ConnectorStage

LIST_EVERY_S = 5.0
LIST_AGAIN_S = 1.0
"""The interval while a source has no partitions."""
LIST_TIMEOUT_S = 60.0
LISTING = "the connector is listing its partitions"

_log = logging.getLogger("conveyor_connectors.worker")


def built(connector: Connector, stage: Stage, wanted: ConnectorStage) -> Service:
    """Build a stage's service, and check that it is the one that the routers expect."""
    service = connector.build(stage)
    is_service = isinstance(service, Service)
    if not is_service or (service.name, service.kind) != (wanted.service, wanted.kind):
        raise StageRejectedError(
            f"the connector {wanted.connector!r} built {service!r}; its `build` must return a "
            f"{connector.connector_type.kind} with name=stage.service"
        )
    if isinstance(service, PushSource):
        service.is_hosted = True
    return service


class _Rejected(Service):
    """Describes a stage that cannot run. The server has no handler for it."""

    def __init__(self, wanted: ConnectorStage) -> None:
        self.kind = wanted.kind
        super().__init__(lambda: None, Options(wanted.service))


class HostedStage:
    """Builds a stage's service. Any error becomes the `problem` of that stage alone.

    Attributes:
        service: The service to serve.
        resources: To be closed after the service has stopped.
        described: Set after the first attempt to describe the service.
    """

    def __init__(self, wanted: ConnectorStage, spec: WorkerSpec, catalog: Catalog) -> None:
        self._wanted = wanted
        self._origin, self._is_local, self._trouble = "", False, ""
        self._failure = ""
        self.resources = AsyncExitStack()
        self.described = asyncio.Event()
        try:
            connector, stage = prepare(wanted, spec, catalog)
            self.resources = stage.resources
            self._is_local = traits.uses_local_paths(connector)
            if wanted.kind == info_pb2.KIND_SOURCE:
                self._origin = traits.configured_origin(connector, wanted.written_config)
            self.service = built(connector, stage, wanted)
            self._latest = self._unavailable(LISTING)
        except handler_errors() as error:
            self.service = _Rejected(wanted)
            self._latest = self._unavailable(problem_text(error))
            _log.error("stage %s cannot run: %s", wanted.stage, self._latest.problem)
        self._describe = self.service.describe
        self.service.describe = self._remembered  # type: ignore[method-assign]

    async def keep_described(self, changed: Callable[[], None]) -> None:
        """Refresh the description until cancelled, and call `changed` when it differs."""
        if isinstance(self.service, PushSource):
            self.service.on_failure = partial(self._set_failure, changed)
        while not isinstance(self.service, _Rejected):
            before, self._latest = self._latest, await self._fresh()
            self.described.set()
            if self._latest != before:
                changed()
            await asyncio.sleep(LIST_AGAIN_S if self._latest.no_partitions else LIST_EVERY_S)
        self.described.set()

    def _set_failure(self, changed: Callable[[], None], error: BaseException | None) -> None:
        """Note why a push source fails. No sidecar calls it, so none would see the error."""
        before, self._failure = self._failure, "" if error is None else problem_text(error)
        if self._failure != before:
            changed()

    async def _remembered(self) -> info_pb2.ServiceDescription:
        copy = info_pb2.ServiceDescription()
        copy.CopyFrom(self._latest)
        copy.problem = self._failure or copy.problem
        return copy

    async def _fresh(self) -> info_pb2.ServiceDescription:
        """Describe the service. After an error, partitions that were listed before still apply."""
        try:
            async with asyncio.timeout(LIST_TIMEOUT_S):
                description = await self._describe()
        except handler_errors() as error:
            is_late = isinstance(error, TimeoutError)
            cause = "no response; check the address" if is_late else problem_text(error)
            trouble = f"cannot list the partitions: {cause}"
            if trouble != self._trouble:
                _log.warning("stage %s %s", self._wanted.stage, trouble)
            self._trouble = trouble
            is_known = not (self._latest.problem or self._latest.no_partitions)
            return self._latest if is_known else self._unavailable(trouble)
        self._trouble = ""
        description.config_digest = self._wanted.config_digest
        description.uses_local_paths = self._is_local
        if description.no_partitions:
            description.origin = ""  # A service may learn its origin with its first partition.
        elif self._origin:
            description.origin = traits.whole_origin(self._origin, description.origin)
        return description

    def _unavailable(self, problem: str) -> info_pb2.ServiceDescription:
        description = unavailable(self._wanted, problem)
        description.uses_local_paths = self._is_local
        return description
