"""Takes and stores snapshots, and sends them to followers that lag too far.

Invariants:

* A snapshot is captured between two entries, within one turn.
* It takes effect once both its data and the storage's reference to it are durable. Only then is the
  log compacted and the previous snapshot deleted.
* At most one snapshot is written at a time.
* Snapshots take at most a tenth of the time, unless the log reaches its size limit or a caller
  requests one.
* A failed write loses no data, and is retried later.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from time import monotonic
from typing import Any

from conveyor_raft.core.incoming import Pieces
from conveyor_raft.core.messages import InstallSnapshot, Message, SnapshotMeta
from conveyor_raft.core.output import SnapshotSend, Write
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import LogIndex
from conveyor_raft.errors import Corrupt, NotReady, RaftError, StorageError
from conveyor_raft.events import RaftEvent
from conveyor_raft.machines.snapshotting import Captured
from conveyor_raft.observability.observer import Observer
from conveyor_raft.requests.waiters import ResultFuture, fail
from conveyor_raft.runtime.applier import Applier
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.storage.writer import StorageWriter
from conveyor_raft.transport.base import RaftTransport

_RETRY_SECONDS = 30.0
_REST = 9.0
"""The pause after a snapshot, as a multiple of its duration."""
_SHORT_REST = 49.0
_SHORT_REST_SECONDS_MAX = 2.0
"""Quick snapshots get the larger multiple up to this limit, as their flushes delay the log."""


class SnapshotManager:
    """Manages snapshots for one driver. `feed` queues core inputs and `spawn` runs tasks."""

    def __init__(
        self,
        core: RaftCore,
        applier: Applier[Any, Any, Any],
        storage: LogStorage,
        *,
        lane: StorageWriter,
        transport: RaftTransport,
        feed: Callable[[Callable[[], object]], None],
        spawn: Callable[[Coroutine[Any, Any, None]], None],
        counters: Counter[str],
        observer: Observer,
    ) -> None:
        self._core = core
        self._applier = applier
        self._storage = storage
        self._lane = lane
        self._transport = transport
        self._feed = feed
        self._spawn = spawn
        self._counters = counters
        self._observer = observer
        self._retry_after = 0.0
        self._rest_until = 0.0
        self._began = 0.0
        self._keeping = False
        self._asked: list[ResultFuture] = []
        self._promised: list[ResultFuture] = []
        self._open: set[ResultFuture] = set()

    def ask(self) -> asyncio.Future[SnapshotMeta]:
        """Request a snapshot. The future has its metadata once it is durable."""
        future = self._new()
        self._asked.append(future)
        self._feed(_nothing)
        return future

    def compact(self, keep: int) -> asyncio.Future[LogIndex]:
        """Compact the log, keeping `keep` entries. The future has the new first index."""
        future = self._new()

        def compact() -> None:
            self._core.compact(keep)
            if not future.done():
                future.set_result(self._core.first_index)

        self._feed(compact)
        return future

    def abandon(self, error: RaftError) -> None:
        """Fail all pending requests because the node is stopping."""
        fail(tuple(self._open), error)

    def take_if_due(self) -> None:
        """Capture the state if a snapshot is due and the applier is idle."""
        if not (self._asked or self._core.snapshot_due) or self._keeping or not self._applier.idle:
            return
        index = self._core.applied_index
        now = monotonic()
        resting = now < self._rest_until and not self._core.snapshot_overdue
        waiting = (resting or now < self._retry_after) and not self._asked
        if self._applier.index != index or waiting:
            return
        self._promised, self._asked = self._asked, []
        if not index:
            fail(self._promised, NotReady("cannot take a snapshot: no entry has been applied yet"))
            return
        if self._core.snapshot is not None and self._core.snapshot.index == index:
            self._answer(self._core.snapshot)
            return
        self._keeping, self._began = True, now
        self._observer.snapshot_begins()
        meta = self._core.describe_snapshot(index)
        self._spawn(self._keep(meta, self._applier.capture()))

    def send(self, send: SnapshotSend) -> None:
        """Send the latest snapshot to a peer and report the outcome to the core."""
        self._spawn(self._send(send))

    async def receive(self, message: Message, pieces: Pieces) -> None:
        """Store a completely received snapshot, then pass its message to the core."""
        assert isinstance(message.body, InstallSnapshot)
        meta = message.body.meta
        if meta.index > self._core.commit_index:
            await self._storage.snapshots.adopt(meta, pieces)
        else:
            await asyncio.to_thread(pieces.discard)
        self._feed(partial(self._core.step, message))

    def installed(self, meta: SnapshotMeta) -> None:
        """Handle the installation of the leader's snapshot in the state machine."""
        self._feed(partial(self._core.on_snapshot_installed, meta))
        self._lane.add_chore(partial(self._storage.snapshots.prune, meta))
        self._counters["snapshots_installed"] += 1
        self._observer.events.tell(RaftEvent.SNAPSHOT_INSTALLED, index=meta.index)

    async def _keep(self, meta: SnapshotMeta, captured: Captured | Awaitable[Captured]) -> None:
        try:
            if isinstance(captured, Awaitable):  # The state lives in another process.
                captured = await captured
            await self._storage.snapshots.put(meta, captured)
        except StorageError as error:
            # The log and the previous snapshot are intact, so only compaction is delayed.
            self._observer.snapshot_failed(meta.index, error)
            self._counters["snapshots_failed"] += 1
            self._retry_after = monotonic() + _RETRY_SECONDS
            self._keeping = False
            fail(self._promised, error)
            return
        self._lane.add_chore(partial(self._adopt, meta))

    async def _adopt(self, meta: SnapshotMeta) -> None:
        await self._storage.write(Write(0, None, meta, None, ()))
        self._feed(partial(self._on_created, meta))

    def _on_created(self, meta: SnapshotMeta) -> None:
        self._core.on_snapshot_created(meta)
        # Prune only now, because until now the core could ask to send the older snapshot.
        self._lane.add_chore(partial(self._storage.snapshots.prune, meta))
        self._counters["snapshots_created"] += 1
        self._observer.snapshot_taken(meta.index)
        now = monotonic()
        took = now - self._began
        short_rest = min(took * _SHORT_REST, _SHORT_REST_SECONDS_MAX)
        self._rest_until = now + max(took * _REST, short_rest)
        self._keeping = False
        self._answer(meta)

    def _new(self) -> ResultFuture:
        future: ResultFuture = asyncio.get_running_loop().create_future()
        self._open.add(future)
        future.add_done_callback(self._open.discard)
        return future

    def _answer(self, meta: SnapshotMeta) -> None:
        for future in self._promised:
            if not future.done():
                future.set_result(meta)
        self._promised = []

    async def _send(self, send: SnapshotSend) -> None:
        delivered = False
        body = send.message.body
        assert isinstance(body, InstallSnapshot)
        try:
            meta, snapshot = await self.newest(send.meta)
            message = send.message._replace(body=body._replace(meta=meta))
            with snapshot:
                await self._transport.send_snapshot(message, snapshot)
            delivered = True
            self._observer.events.tell(RaftEvent.SNAPSHOT_SENT, peer=send.peer)
        except OSError as error:
            self._observer.events.tell(
                RaftEvent.SNAPSHOT_NOT_SENT, peer=send.peer, reason=str(error)
            )
        sent = partial(self._core.on_snapshot_sent, send.peer, send.session, delivered=delivered)
        self._feed(sent)

    async def newest(self, meta: SnapshotMeta) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Open the latest snapshot, retrying if it is replaced meanwhile."""
        while True:
            meta = self._core.snapshot or meta
            try:
                return meta, await self._storage.snapshots.open(meta)
            except Corrupt:
                if self._core.snapshot == meta:
                    raise


def _nothing() -> None:
    """Do nothing. Queuing this triggers a turn."""
