"""The lifecycle of an isolated node, in the application process.

The guarantees are those of `runtime.lifecycle`. If either process stops, the other follows. A
failure in the Raft process is reported here with its reason, and a failure of the state machine
here stops the node there.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TypeVar, cast

from conveyor_raft.backup.backups import machine_name, machine_version
from conveyor_raft.config import RaftConfig
from conveyor_raft.errors import RaftError, UnknownOutcome
from conveyor_raft.events import RaftEvent
from conveyor_raft.isolated.application import Application
from conveyor_raft.isolated.driver import IsolatedDriver
from conveyor_raft.isolated.launch import Launched, launch
from conveyor_raft.isolated.link import Link
from conveyor_raft.isolated.reports import ClusterReport, Report, StartupMessage
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.network import Peers, RaftNetwork
from conveyor_raft.observability.loop_stall_tracer import LoopStallTracer
from conveyor_raft.observability.metrics import NodeMetrics, Observed, record_sample
from conveyor_raft.observability.telemetry import look_for_tracing, record_span
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.runtime.lifecycle import NodeLifecycle, in_words
from conveyor_raft.status import Applied
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.transport.base import RaftTransport

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

_END_SECONDS = 10.0
"""How long the Raft process may take to release its port and storage before it is killed."""


class IsolatedLifecycle(NodeLifecycle[C, R, S]):
    """One run of a node in two processes."""

    def __init__(
        self,
        config: RaftConfig,
        state_machine: SessionLayer[C, R, S],
        network: RaftNetwork,
        peers: Peers,
        *,
        storage: LogStorage | None,
        transport: RaftTransport | None,
    ) -> None:
        """Validate the arguments. The storage and transport are not opened in this process."""
        super().__init__(config, state_machine, network, storage=storage, transport=transport)
        self._peers = peers
        self._given = storage, transport
        self._application = Application(state_machine, self.own.node_id, self._applied)
        self._process: Launched | None = None
        self._seen: IsolatedDriver | None = None
        self._measures: NodeMetrics | None = None
        self._link = Link(
            {
                "report": self._take,
                "refuse": self._application.refuse,
                "apply": self._application.apply,
                "restore": self._application.restore,
                "capture": self._application.capture,
                "failed": self.transport_failed,
            },
            self._lost,
        )

    @property
    def process_id(self) -> int | None:
        """The ID of the Raft process, or None before it has started."""
        return None if self._process is None else self._process.pid

    def list_peers(self, peers: Peers, *, joining: bool = False) -> None:
        """Set the peers before the start, if the constructor got none."""
        super().list_peers(peers, joining=joining)
        self._peers = peers

    async def resign(self) -> None:
        """Transfer leadership if this node is the leader and a quorum is connected."""
        if self.started and not self.closing:
            with suppress(RaftError):
                await self._link.ask("resign")

    # ------------------------------------------------------------------ internals

    async def _live(self, group: asyncio.TaskGroup, started: asyncio.Future[None]) -> None:
        """Start the Raft process and its node, and apply the entries that it sends."""
        look_for_tracing()
        group.create_task(self._application.run(), name="raft applier")
        group.create_task(self._watch_loop(), name="raft application watch")
        await self._spawn()
        storage, transport = self._given
        machine = self.state_machine.inner
        beginning = StartupMessage(
            self.config,
            self._peers,
            self._network.joining,
            machine_name(machine),
            machine_version(machine),
            logging.getLogger("conveyor_raft").getEffectiveLevel(),
            storage,
            transport,
        )
        await self._link.ask("start", beginning)
        started.set_result(None)

    async def _spawn(self) -> None:
        """Start the process and connect to it."""
        process = self._process = await asyncio.to_thread(launch)
        loop = asyncio.get_running_loop()
        await loop.create_unix_connection(lambda: self._link, sock=process.connection)

    async def _watch_loop(self) -> None:
        """Record an event whenever the application blocks its loop for too long."""
        loop = asyncio.get_running_loop()
        interval = self.config.heartbeat_interval_ms / 1000
        late_max_ms = self.config.loop_lag_max_ms or self.config.election_timeout_min_ms
        with LoopStallTracer(late_max_ms / 1000) as witness:
            while True:
                due = loop.time() + interval
                await asyncio.sleep(interval)
                late_ms, where = int((loop.time() - due) * 1000), witness.beat()
                self._application.lateness_ms.append(late_ms)
                if late_ms > late_max_ms:
                    self.events.tell(
                        RaftEvent.APPLICATION_STALLED,
                        late_ms=late_ms,
                        where=where or "the blocking code was not observed",
                    )

    def _applied(self) -> None:
        index = self._application.applier.index
        if self._seen is not None:
            self._seen.applied(index)
        self.watchers.notify(Applied(index))

    def _take(self, report: Report) -> None:
        """Handle a report from the Raft process."""
        self._link.tell("seen", logging.getLogger("conveyor_raft").getEffectiveLevel())
        self.own = report.own
        self._network.waiting_for = report.waiting_for
        for event in report.events:
            self.events.repeat(event)
        for line in report.lines:
            logging.getLogger(line.logger).log(line.level, "%s", line.message, extra=line.fields)
        for span in report.spans:
            record_span(span)
        for sample in report.samples:
            record_sample(sample)
        if report.clustered is not None:
            self._see(report.clustered)

    def _see(self, seen: ClusterReport) -> None:
        """Update the status and notify watchers of a change.

        The leader's ID can be known before the log has its addresses, so learning those also counts
        as a change.
        """
        if self._seen is None:
            self._seen = IsolatedDriver(self.config, self._link, self._application, seen)
            # The proxy has everything that `RaftNode` uses, and no other code sees it.
            self.driver = cast("Driver[C, R, S]", self._seen)
            self._measures = NodeMetrics(seen.identity)
            self._measures.show(cast("Observed", self._seen))
            before = None
        else:
            before = self._seen.leadership(), self._seen.leader
            self._seen.see(seen)
        now = self._seen.leadership()
        if (now, self._seen.leader) != before:
            self.watchers.notify(now)

    def _lost(self) -> None:
        """Stop the node because the Raft process has exited."""
        if not self.closing:
            self.transport_failed(RaftError("its Raft process has exited"))

    async def _release(self) -> None:
        """Stop the Raft process, fail all pending calls and close the state machine."""
        reason = "the node was shut down" if self.failure is None else in_words(self.failure)
        await self._end_process()
        if self._measures is not None and self._seen is not None:
            self._measures.hide(cast("Observed", self._seen))
        self._application.abandon(UnknownOutcome(reason))
        self.watchers.notify(None)
        if self.failure is None:
            self.events.tell(RaftEvent.NODE_STOPPED)
        self.events.close()
        self.state_machine.close()

    async def _end_process(self) -> None:
        """Stop the Raft process gracefully, and kill it after a timeout."""
        if self._process is None:
            return
        try:
            async with asyncio.timeout(_END_SECONDS):
                with suppress(RaftError):
                    await self._link.ask("end", self.failure)
                self._link.close()
                await self._process.wait()
        except TimeoutError:
            self._process.kill()
            await self._process.wait()
