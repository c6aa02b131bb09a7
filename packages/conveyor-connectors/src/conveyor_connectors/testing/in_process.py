"""Runs a stage as a worker does, but in the test's process, which takes only milliseconds."""

from __future__ import annotations

import asyncio

from conveyor_connectors.catalog import Catalog
from conveyor_connectors.connector import Connector
from conveyor_connectors.host.hosted import HostedStage
from conveyor_connectors.host.launch import DRAIN_S, WorkerSpec
from conveyor_sdk import Server
from conveyor_sdk.handlers.push_source import PushSource


class OneConnector(Catalog):
    """A catalog with one class, which needs no entry point."""

    def __init__(self, model: type[Connector]) -> None:
        super().__init__(())
        self._model = model

    def load_runnable(self, name: str, kind: str) -> type[Connector]:
        """Return the class."""
        return self._model


class InProcess:
    """The server of one stage. Unlike a worker, it does not redact secrets.

    Attributes:
        address: Where it listens, once it has started.
    """

    def __init__(self, model: type[Connector], spec: WorkerSpec, ingress: str) -> None:
        self.address = ""
        self._model, self._spec, self._ingress = model, spec, ingress

    async def start(self) -> None:
        """Build the service and serve it."""
        self._stage = HostedStage(self._spec.stages[0], self._spec, OneConnector(self._model))
        self._listing = asyncio.create_task(self._stage.keep_described(lambda: None))
        self._server = Server([self._stage.service], environ={"SIDECAR_ENDPOINT": self._ingress})
        await self._server.__aenter__()
        self.address = f"{self._server.host}:{self._server.port}"

    async def stop(self) -> None:
        """Stop serving, and close the stage's resources. No call may be in flight."""
        self._listing.cancel()
        await asyncio.wait([self._listing])
        await self._server.close(DRAIN_S if isinstance(self._stage.service, PushSource) else 0)
        await self._stage.resources.aclose()
