"""`RunningStage`, a test's handle on one instance of a connector stage."""

from __future__ import annotations

import itertools
import subprocess
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Any

import grpc

from conveyor_connectors.host.hosted import LISTING
from conveyor_connectors.testing.background import Background, wait_until
from conveyor_connectors.testing.caller import Delivery
from conveyor_connectors.testing.in_process import InProcess
from conveyor_connectors.testing.link import Link
from conveyor_connectors.testing.reader import Reader
from conveyor_connectors.testing.results import Positions, Result, Stopped, Waiting
from conveyor_connectors.testing.worker_process import WorkerProcess
from conveyor_sdk.destinations.database_name import NOT_REACHED
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.wire import info_pb2, info_pb2_grpc, record_pb2
from conveyor_sdk.wire.connectors_pb2 import ConnectorStage

_terms = itertools.count(1)
"""Shared by all sidecars, because the terms in a stage's stored state outlive each of them."""


class RunningStage:
    """One instance of a stage, as `Sidecar.start` returns it.

    Its methods raise `Waiting` if a sidecar would retry, and `Stopped` if it would not.

    Attributes:
        headers: Returns the headers to add to the written record at an offset.
    """

    def __init__(
        self,
        wanted: ConnectorStage,
        server: InProcess | WorkerProcess,
        background: Background,
        ingress: str,
        reasons: list[str],
    ) -> None:
        self._wanted, self._server, self._background = wanted, server, background
        self._ingress, self._reasons = ingress, reasons
        self._readers: list[Reader] = []
        self._is_running = True
        self.headers: Callable[[int], Mapping[str, str]] = lambda _: {}
        self._channel = background.run(self._connect(), "a channel")

    async def _connect(self) -> grpc.aio.Channel:
        return open_channel(self._server.address)

    async def _describe(self) -> info_pb2.ServiceDescription | None:
        request = info_pb2.DescribeRequest(ingress=self._ingress, accepts_no_partitions=True)
        stub = info_pb2_grpc.ServiceInfoStub(self._channel)
        response = await stub.Describe(request, wait_for_ready=True)
        return next((one for one in response.services if one.problem != LISTING), None)

    @cached_property
    def description(self) -> info_pb2.ServiceDescription:
        """What the service promises, as of the first time that it could be described."""
        description = wait_until(
            lambda: self._background.run(self._describe(), "the service's description"),
            "the service's description",
            self._background.timeout,
        )
        if problem := description.problem:
            self._reasons.append(problem)
            raise (Waiting if problem.startswith("cannot list") else Stopped)(problem)
        if description.no_partitions:
            raise Waiting("the source has no partitions")
        return description

    def wait_for_database(self) -> None:
        """Wait until the service has read its database's name, which it does in the background."""

        def is_named() -> bool:
            found = self._background.run(self._describe(), "the service's description")
            return found is not None and found.database != NOT_REACHED

        wait_until(is_named, "the name of the database", self._background.timeout)

    @cached_property
    def _link(self) -> Link:
        wanted, term = self._wanted, next(_terms)
        call = record_pb2.Call(
            service=wanted.service,
            pipeline=wanted.pipeline,
            stage=wanted.storage_id,
            incarnation=wanted.incarnation,
            assignment_term=term,
            sidecar=f"sidecar-{term}",
        )
        return Link(self._background, self._channel, call, self.description, _terms, self._reasons)

    def open(
        self,
        resume: Positions | None = None,
        *,
        committed: Positions | None = None,
        tables: bool = False,
        seek: bool = False,
    ) -> Reader:
        """Open all partitions of a source in a new term. `committed` defaults to `resume`."""
        resume = resume or {}
        committed = resume if committed is None else committed
        self._readers.append(Reader(self._link, resume, committed, tables=tables, seek=seek))
        return self._readers[-1]

    def write(self, items: Iterable[Any], *, first: int = 0) -> Result:
        """Send values, `Record`s or Arrow tables to a sink or a transform.

        Record IDs count from `first`, so repeat it to redeliver records.
        """
        return self.delivery(items, first=first).run()

    def delivery(self, items: Iterable[Any], *, first: int = 0) -> Delivery:
        """Like `write`, but the result's `run` sends the items and can resume after `Waiting`."""
        delivery = Delivery(self._link, items, first)
        delivery.add_headers(self.headers)
        return delivery

    def end(self) -> Result:
        """Announce the end of the input, if the service wants that, and return its last outputs."""
        result = Result()
        while self.description.hears_of_end:
            part = Delivery.of_end(self._link).run()
            assert not part.dead_letters, f"the end of input failed: {part.dead_letters[0].reason}"
            if not part.records:
                break
            for record in part.records:
                result.add(record)
        return result

    def stop(self) -> None:
        """Remove the stage without announcing the end of its input. A worker process is killed."""
        if not self._is_running:
            return
        self._is_running = False
        if isinstance(self._server, WorkerProcess):
            self._server.kill()
        try:
            for reader in self._readers:
                reader.close()
        finally:
            self._background.run(self._channel.close(None), "the channel to close")
            if isinstance(self._server, InProcess):
                self._background.run(self._server.stop(), "the stage to close its resources")

    def kill(self) -> None:
        """Send SIGKILL to the worker process."""
        assert isinstance(self._server, WorkerProcess), "start the stage with process=True"
        self.stop()

    def terminate(self, timeout: float) -> int:
        """Send SIGTERM to the worker process, and return its exit status."""
        assert isinstance(self._server, WorkerProcess), "start the stage with process=True"
        self._server.process.terminate()
        try:
            return self._server.process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the worker still runs {timeout:g} s after SIGTERM") from None
        finally:
            self.stop()
