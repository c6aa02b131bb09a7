"""The Raft process: a `RaftNode` without its state machine, on its own event loop.

Heartbeats, votes and flushes here never wait for application code or for its GIL. The application
starts this process and is its only client.

Status reports are sent one at a time, as fast as the application accepts them, and immediately when
a response depends on them. If the application process dies, this one exits at once as if it had
been killed too, which the storage is designed to survive. Signals are ignored here and left to the
application.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
from collections import deque
from collections.abc import Awaitable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, cast

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.events import RaftEvent
from conveyor_raft.isolated.handover import ForwardingApplier, StateMachineProxy, Ticket, as_copy
from conveyor_raft.isolated.link import Link
from conveyor_raft.isolated.reports import ClusterReport, CoreView, Line, Report, StartupMessage
from conveyor_raft.node import RaftNode
from conveyor_raft.observability import audit_log, metrics, telemetry
from conveyor_raft.observability.metrics import Sample
from conveyor_raft.observability.telemetry import FinishedSpan
from conveyor_raft.requests.waiters import ResultFuture
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.status import LeadershipChanged

_KEPT_MAX = 10_000
"""The maximum number of buffered log lines, spans and samples. The oldest are dropped."""
_TOLD_THERE = {RaftEvent.NODE_FAILED, RaftEvent.NODE_STOPPED}


class RaftProcess:
    """Serves the application at the other end of the link."""

    def __init__(self) -> None:
        self.link = Link(
            {
                "start": self._start,
                "propose": self._propose,
                "read": self._read,
                "transfer": self._transfer,
                "change_membership": self._change_membership,
                "snapshot": self._snapshot,
                "copy_snapshot": self._copy_snapshot,
                "compact": self._compact,
                "reconfigure": self._reconfigure,
                "resign": self._resign,
                "end": self._end,
                "seen": self._seen,
            },
            _leave,
        )
        self._node: RaftNode[Any, Any, Any] | None = None
        self._refused: list[tuple[int, Exception]] = []
        self._reported_at: float | None = None
        """When the unacknowledged report was sent, if there is one."""
        self._news = False
        """Whether leadership has changed since then, which must be reported promptly."""
        self._event = 0
        self._lines: deque[Line] = deque(maxlen=_KEPT_MAX)
        self._spans: deque[FinishedSpan] = deque(maxlen=_KEPT_MAX)
        self._samples: deque[Sample] = deque(maxlen=_KEPT_MAX)
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def node(self) -> RaftNode[Any, Any, Any]:
        """The node, which exists once the startup message has arrived."""
        assert self._node is not None
        return self._node

    @property
    def driver(self) -> Driver[Any, Any, Any]:
        """The node's driver. Raises like `RaftNode` if there is none."""
        return self.node._life.running()

    # ------------------------------------------------------------------ lifecycle

    async def _start(self, beginning: StartupMessage) -> None:
        """Create and start the node. An exception becomes the response."""
        _relay_lines(self._lines, beginning.log_level)
        telemetry.relay_spans(self._spans.append)
        metrics.relay_samples(self._samples.append)
        config = beginning.config
        names = {
            "machine_name": beginning.machine_name,
            "snapshot_version": beginning.snapshot_version,
        }
        node = self._node = RaftNode(
            config,
            type("StateMachineProxy", (StateMachineProxy,), names)(),
            () if beginning.joining else beginning.peers,
            storage=beginning.storage,
            transport=beginning.transport,
        )
        if beginning.joining:
            node._life.list_peers(beginning.peers, joining=True)
        node._life.applier_type = partial(
            ForwardingApplier, self.link, config.data_dir, self._report
        )
        await node.start()
        for work in (self._report_often(), self._report_leadership(), self._tell_end()):
            task = asyncio.get_running_loop().create_task(work)
            task.add_done_callback(self._check)
            self._tasks.append(task)
        self._report()

    def _check(self, task: asyncio.Task[None]) -> None:
        """Stop the node if a reporting task has failed."""
        if not task.cancelled() and (error := task.exception()) is not None:
            self.node._life.transport_failed(error)

    async def _resign(self) -> None:
        await self.node._life.resign()

    async def _end(self, failure: BaseException | None) -> None:
        """Stop the node, on request or because the application side has failed."""
        if self._node is None:
            return
        life = self.node._life
        if failure is not None:
            life.transport_failed(failure)
            await life.wait_ended()
        await life.end()
        self._tell_refused()
        self._report()

    async def _tell_end(self) -> None:
        """Tell the application if the node stops because of an error."""
        life = self.node._life
        await life.wait_ended()
        if life.failure is not None:
            self._tell_refused()
            self._report()
            self.link.tell("failed", life.failure)

    # ------------------------------------------------------------------ requests

    def _propose(
        self, first: int, payloads: Sequence[bytes], traceparents: Sequence[str | None]
    ) -> None:
        tickets = [Ticket(number, self._refuse) for number in range(first, first + len(payloads))]
        futures = cast("list[ResultFuture]", tickets)
        try:
            self.driver.take_over(payloads, futures, traceparents)
        except RaftError as error:
            for ticket in tickets:
                self._refuse(ticket.number, error)

    def _refuse(self, number: int, error: Exception) -> None:
        """Record a failed command. Failures from one loop iteration are sent together."""
        if not self._refused:
            asyncio.get_running_loop().call_soon(self._tell_refused)
        self._refused.append((number, error))

    def _tell_refused(self) -> None:
        if self._refused:
            self.link.tell("refuse", self._refused)
            self._refused = []

    def _read(self, lease: bool) -> ResultFuture:
        self.driver.check_room()
        return self.driver.pending_requests.read(lease=lease)

    def _transfer(self, to: NodeId | None) -> Awaitable[NodeId]:
        return self._with_report(self.driver.pending_requests.transfer(to))

    def _change_membership(self, change: MembershipChange) -> Awaitable[None]:
        return self._with_report(self.driver.change_membership(change))

    def _snapshot(self) -> Awaitable[SnapshotMeta]:
        return self._with_report(self.driver.snapshots.ask())

    def _compact(self, keep: int) -> Awaitable[LogIndex]:
        return self._with_report(self.driver.snapshots.compact(keep))

    async def _copy_snapshot(self, meta: SnapshotMeta) -> tuple[SnapshotMeta, Path, int, bytes]:
        meta, snapshot = await self.driver.snapshots.newest(meta)
        with snapshot:
            path = await as_copy(snapshot, self.node.config.data_dir)
            return meta, path, snapshot.size, snapshot.digest

    def _reconfigure(self, config: RaftConfig) -> None:
        self.node._life.reconfigure(config)
        self.node.config = config

    # ------------------------------------------------------------------ reports

    def _seen(self, log_level: int) -> None:
        """Handle the application's acknowledgement of a report, and adopt its log level."""
        logging.getLogger("conveyor_raft").setLevel(log_level)
        self._reported_at = None
        if self._news:
            self._report()

    async def _with_report(self, future: asyncio.Future[Any]) -> Any:
        """Await a result, and send the status that it depends on before the response."""
        try:
            return await future
        finally:
            self._report()

    async def _report_leadership(self) -> None:
        async for event in self.node.watch():
            if isinstance(event, LeadershipChanged):
                self._news = True
                if self._reported_at is None:
                    self._report()

    async def _report_often(self) -> None:
        """Report periodically, and tell the watchdog if the application stops responding."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self.node.config.heartbeat_interval_ms / 1000)
            silent_ms = 0
            if self._reported_at is None:
                self._report()
            else:
                silent_ms = int((loop.time() - self._reported_at) * 1000)
            driver = self.node._life.driver
            if driver is not None:
                stalled = silent_ms > self.node.config.application_stall_timeout_ms
                driver.watchdog.judge_application(stalled=stalled, now_ms=int(loop.time() * 1000))

    def _report(self) -> None:
        """Send the node's status and everything that has happened since the last report."""
        self._news = False
        node = self.node
        life = node._life
        events = life.events.recent(self._event)
        if events:
            self._event = events[-1].sequence
        if self._reported_at is None:
            self._reported_at = asyncio.get_running_loop().time()
        self.link.tell(
            "report",
            Report(
                life.own,
                node.network.waiting_for,
                None if life.driver is None else _clustered(life.driver),
                [event for event in events if event.event not in _TOLD_THERE],
                _emptied(self._lines),
                _emptied(self._spans),
                _emptied(self._samples),
            ),
        )


def _clustered(driver: Driver[Any, Any, Any]) -> ClusterReport:
    return ClusterReport(
        driver.identity,
        CoreView.of(driver.core),
        frozenset(driver.connected),
        driver.obstacle,
        driver.health,
        driver.statistics(),
    )


def _emptied(waiting: deque[Any]) -> list[Any]:
    taken = list(waiting)
    waiting.clear()
    return taken


class _Relay(logging.Handler):
    """Buffers log lines for the application. Events are sent separately."""

    def __init__(self, lines: deque[Line]) -> None:
        super().__init__()
        self._lines = lines

    def emit(self, record: logging.LogRecord) -> None:
        """Buffer a log record, unless it is an event."""
        if not hasattr(record, "raft_event"):
            names = audit_log.FIELDS if record.name == audit_log.LOGGER else ()
            fields = {name: getattr(record, name) for name in names}
            self._lines.append(Line(record.name, record.levelno, record.getMessage(), fields))


def _relay_lines(lines: deque[Line], level: int) -> None:
    logging.getLogger("conveyor_raft").setLevel(level)
    for name in ("conveyor_raft", audit_log.LOGGER):
        logger = logging.getLogger(name)
        logger.addHandler(_Relay(lines))
        logger.propagate = False


def _leave() -> NoReturn:
    """Exit immediately, because the application has closed the link or died."""
    os._exit(0)


async def _serve(connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    process = RaftProcess()
    await loop.create_unix_connection(lambda: process.link, sock=connection)
    await asyncio.Event().wait()


def serve(connection: socket.socket) -> None:
    """Serve the application on a socket, and exit when the socket closes."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    asyncio.run(_serve(connection))


def main() -> None:
    """Serve the socket whose descriptor is the first argument."""
    serve(socket.socket(fileno=int(sys.argv[1])))
