"""The lifecycle of a node: opening storage, binding the port, running and stopping.

The storage is opened before the port is bound, so a node that cannot start never responds to peers.
The first failure is recorded as the reason for stopping. However the node stops, all pending calls
complete and the storage and port are released.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from threading import get_ident
from typing import Generic, TypeVar

import grpc

from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.config import RaftConfig
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.incoming import Pieces
from conveyor_raft.core.loading import LoadedState, first_state
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import Message
from conveyor_raft.core.types import EntryKind, Identity, LogIndex, Member, NodeId, RaftRole
from conveyor_raft.errors import (
    Corrupt,
    ForkedProcess,
    FormationError,
    NodeStopped,
    NotReady,
    RaftError,
    ShuttingDown,
    WrongIdentity,
)
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.network import Peers, RaftNetwork
from conveyor_raft.runtime.adapters import storage_of, transport_of
from conveyor_raft.runtime.applier import Applier
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.status import Applied
from conveyor_raft.storage.base import LogStorage, Stored
from conveyor_raft.support.shielded_tasks import run_to_the_end
from conveyor_raft.transport.base import EntryTrace, RaftTransport
from conveyor_raft.transport.grpc import Check, GrpcTransport
from conveyor_raft.watch import Watchers

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

_MOVES_SECONDS = 1.0
_LEARNERS_MAX = 16
"""The leader stops admitting nodes automatically at this number of learners."""


class NodeLifecycle(Generic[C, R, S]):
    """One run of a node. It is also the transport's `Receiver`."""

    def __init__(
        self,
        config: RaftConfig,
        state_machine: SessionLayer[C, R, S],
        network: RaftNetwork,
        *,
        storage: LogStorage | None,
        transport: RaftTransport | None,
    ) -> None:
        self.state_machine = state_machine
        self.own = Member(NodeId(config.node_id), "", config.client_address)
        self.driver: Driver[C, R, S] | None = None
        self.watchers = Watchers(config.watchers_max)
        self.events = EventLog(config.node_id)
        self.failure: BaseException | None = None
        self.closing = False
        self.config = config
        self._network = network
        self._storage = storage or storage_of(config)
        self.offered: list[Callable[[grpc.aio.Server, Check], None]] = []
        """Additional services for the Raft port. See `GrpcTransport.offer`."""
        self.applier_type: Callable[..., Applier[C, R, S]] = Applier
        self._own_transport = transport is None
        self._transport = transport or transport_of(config, network)
        self._supervisor: asyncio.Task[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._fail: asyncio.Future[None] | None = None
        self._parents_driver: Driver[C, R, S] | None = None

    @property
    def started(self) -> bool:
        """Whether `start` has ever been called."""
        return self._supervisor is not None

    @property
    def forked(self) -> bool:
        """Whether this is a forked child's copy of a node that runs in the parent."""
        return isinstance(self.failure, ForkedProcess)

    def leave_to_parent(self) -> None:
        """In a forked child, mark a running node as stopped without touching its disk or peers."""
        if self._supervisor is None or self._supervisor.done() or self.forked:
            return
        self.failure = ForkedProcess(
            f"Raft node {self.own.node_id} runs in process {os.getppid()} and cannot be used in"
            " a forked child. Call it in that process, or start the node after the fork (with"
            " gunicorn, in the worker instead of under --preload)."
        )
        self.closing = True
        self.events = EventLog(self.own.node_id)
        self.events.close()
        # The reference keeps finalizers from closing the parent's files.
        self._parents_driver, self.driver = self.driver, None

    def list_peers(self, peers: Peers, *, joining: bool = False) -> None:
        """Set the peers before the start, if the constructor got none."""
        if self.started:
            raise RuntimeError(
                "the node was already started; call bootstrap or join instead of start"
            )
        if self._network.listed:
            raise FormationError(
                "the node already has peers; create it without peers, or call start"
            )
        self._network.expect(peers)
        self._network.joining = joining
        if not self._network.listed and joining:
            raise FormationError("there is no cluster to join; give the address of a member")
        if self._own_transport:
            self._transport = transport_of(self.config, self._network)

    def reconfigure(self, config: RaftConfig) -> None:
        """Apply new settings. Raises like `running`, or `ValueError` for invalid ones."""
        self.running().reconfigure(config)
        self.config = config
        if isinstance(self._transport, GrpcTransport):
            self._transport.refuse(config.refused_nodes)

    async def resign(self) -> None:
        """Transfer leadership if this node is the leader and a quorum is connected."""
        driver = self.driver
        if self.closing or driver is None or driver.core.role is not RaftRole.LEADER:
            return
        if len(driver.members) > 1 and driver.has_majority:
            with suppress(RaftError, TimeoutError):  # Otherwise an election follows.
                async with asyncio.timeout(2 * self.config.election_timeout_max_ms / 1000):
                    await driver.pending_requests.transfer(None)

    async def start(self) -> None:
        """Start the node. Return once the storage and port are open and a lone node leads."""
        if self._supervisor is not None:
            raise RuntimeError("the node was already started; create a new one")
        loop = self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        started: asyncio.Future[None] = loop.create_future()
        self._fail = loop.create_future()
        self._supervisor = loop.create_task(
            self._supervise(started), name=f"raft node {self.own.node_id}"
        )
        try:
            await started
        except BaseException:
            await self.end()
            raise

    async def end(self) -> None:
        """Stop the node and wait for it. Calling this twice is safe."""
        if self._supervisor is not None and not self.forked:
            if not self.closing:
                self._supervisor.cancel()
            self.closing = True
            await asyncio.wait([self._supervisor])

    async def wait(self) -> None:
        """Wait until the node has stopped, and raise `NodeStopped` if it failed."""
        await self.wait_ended()
        self.raise_failure()

    async def wait_ended(self) -> None:
        """Wait until the node has stopped for any reason."""
        if self._supervisor is None:
            raise NotReady("the node has not started")
        await asyncio.wait([self._supervisor])

    def raise_failure(self) -> None:
        """Raise `NodeStopped` if the node has failed."""
        if self.failure is not None:
            raise NodeStopped(in_words(self.failure)) from self.failure

    def running(self) -> Driver[C, R, S]:
        """Return the driver, or raise an exception that says why there is none.

        Raises:
            RuntimeError: The caller is on another thread or event loop.
        """
        # Getting the running loop makes a system call, so do it only if the cheap check fails.
        at_home = self._loop is None or (get_ident() == self._thread and self._loop.is_running())
        if not at_home and _running_loop() is not self._loop and not self.forked:
            raise RuntimeError(
                "this node runs on another event loop, so the call had no effect; from another "
                "thread, call asyncio.run_coroutine_threadsafe(node.propose(command), "
                "loop).result() with the loop on which the node was started"
            )
        if self.failure is not None:
            if self.forked:
                raise ForkedProcess(str(self.failure))
            raise ShuttingDown(f"this node has stopped; try another one ({in_words(self.failure)})")
        if self.closing:
            raise ShuttingDown("this node is stopping; try another one")
        if self.driver is None:
            raise NotReady("this node has no cluster yet; call wait_for_leader to wait for one")
        return self.driver

    # ------------------------------------------------------------------ the receiver

    def hello(self, asker: Member, *, joining: bool = False) -> Answer | None:
        """Respond to `Hello`, or return None if not ready. A leader admits a joining node."""
        try:
            self._network.check_asker(asker)
        except FormationError as error:
            self.transport_failed(error)
        self._network.hear(asker)
        if joining and self.driver is not None and self.config.admit_learners:
            self._admit(self.driver, asker)
        return self._network.answer(self.own, self.identity())

    def identity(self) -> Identity | None:
        """Return this node's identity, or None if it has no cluster yet."""
        return None if self.driver is None else self.driver.identity

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Accept messages from a peer."""
        if self.driver is not None:
            self.driver.receive(messages, traces)

    def spool(self) -> Pieces:
        """Create a spool for an incoming snapshot."""
        return self._storage.snapshots.spool()

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Accept a snapshot from a peer."""
        if self.driver is None:
            raise NotReady("this node has no cluster yet")
        await self.driver.receive_snapshot(message, pieces)

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """Record that the connection to a peer came up or went down."""
        if self.driver is not None:
            self.driver.peer_changed(peer, up=up)

    def transport_failed(self, error: BaseException) -> None:
        """Stop the node, because it can no longer communicate with its peers."""
        if self._fail is not None and not self._fail.done():
            self._fail.set_exception(error)

    async def _supervise(self, started: asyncio.Future[None]) -> None:
        """Run the node until it stops, and record the reason."""
        assert self._fail is not None
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(_until(self._fail), name="raft failure watch")
                await self._live(group, started)
        except asyncio.CancelledError:
            if not started.done():
                started.set_exception(ShuttingDown("the node was shut down during startup"))
            if not self.closing:
                raise
        except BaseException as error:
            self.failure = _first(error)
            if started.done():
                self.events.tell(RaftEvent.NODE_FAILED, reason=in_words(self.failure))
            else:
                started.set_exception(self.failure)
        finally:
            self.closing = True  # From here on, `end` must not cancel the cleanup.
            if not self.forked:
                await run_to_the_end(self._release())

    def _admit(self, driver: Driver[C, R, S], asker: Member) -> None:
        """Add a joining node as a learner if this node leads. The node retries otherwise."""
        membership = driver.core.membership
        full = membership is not None and len(membership.learners) >= _LEARNERS_MAX
        if full or driver.core.role is not RaftRole.LEADER:
            return
        if driver.member(asker.node_id) is None:
            future = driver.change_membership(MembershipChange(add=(asker,)))
            future.add_done_callback(_ended)

    async def _live(self, group: asyncio.TaskGroup, started: asyncio.Future[None]) -> None:
        """Open the storage, bind the port, find the cluster and start the driver."""
        stored = await self._check_disk(await self._storage.open(self.own.node_id))
        self.own = self.own._replace(incarnation=stored.incarnation)
        if isinstance(self._transport, GrpcTransport):
            for register in self.offered:
                self._transport.offer(register)
        address = await self._transport.start(self)
        self.own = self.own._replace(raft_address=address)
        self._network.forget_own(address)
        self.events.tell(RaftEvent.NODE_STARTED, address=address)
        if stored.cluster_id is None and self._network.listed:
            started.set_result(None)
        driver = await self._join(stored)
        group.create_task(driver.run(), name="raft driver")
        group.create_task(self._record_moves(driver), name="raft moves")
        if stored.cluster_id is not None and self._network.listed:
            asking = self._network.check_hints(self._transport, self.own, stored.cluster_id)
            group.create_task(asking, name="raft hints")
        if not started.done():
            await self._settled_in(driver)
            started.set_result(None)

    async def _record_moves(self, driver: Driver[C, R, S]) -> None:
        """While this node is the leader, write members' changed addresses to the log."""
        while True:
            await asyncio.sleep(_MOVES_SECONDS)
            membership = driver.core.membership
            if driver.core.role is not RaftRole.LEADER or membership is None:
                continue
            cluster_id = driver.identity.cluster_id
            if moved := await self._network.moved(self._transport, self.own, cluster_id):
                change = MembershipChange(update=moved, expected=membership.version)
                with suppress(RaftError):  # Another change is running, or leadership was lost.
                    await driver.change_membership(change)

    async def _check_disk(self, stored: Stored) -> Stored:
        """Accept suspect storage only if peers can restore its data or the copy is trusted."""
        loaded = stored.loaded
        if not loaded.suspect:
            return stored
        membership = stored_membership(loaded)
        if membership is None:
            alone = not self._network.listed
        else:
            alone = membership.electors == (self.own.node_id,)
        if stored.copied and (alone or self.config.accept_copied_data):
            # No other node relies on what a single-node cluster acknowledged.
            await self._storage.trust()
            return replace(stored, loaded=replace(loaded, suspect=False))
        if not alone:
            self.events.tell(RaftEvent.SUSPECT, reason=stored.explanation)
            return stored
        raise Corrupt(
            f"{stored.suspicion}. This node has no peers to recover the data from; restore a "
            "backup, list its peers if it has any, or accept the loss with `conveyor-raft "
            "recover`"
        )

    async def _join(self, stored: Stored) -> Driver[C, R, S]:
        """Create the driver from the stored state, or after forming or joining a cluster."""
        loaded = stored.loaded
        roster: tuple[Member, ...] = ()
        if stored.cluster_id is None or not (loaded.frames or loaded.snapshot):
            verdict = await self._network.form(self._transport, self.own)
            cluster_id, roster = verdict.cluster_id, verdict.roster
            if stored.cluster_id is None:
                if not verdict.formed:
                    loaded = first_state(Membership(roster))
                await self._storage.form(cluster_id, loaded)
            elif stored.cluster_id != cluster_id:
                raise WrongIdentity(
                    f"the data directory belongs to cluster {stored.cluster_id.hex()[:12]}, but "
                    f"the peers belong to cluster {cluster_id.hex()[:12]}; correct the peers"
                )
            self.events.tell(RaftEvent.CLUSTER_JOINED, cluster=cluster_id.hex()[:12])
        else:
            cluster_id = stored.cluster_id
        identity = Identity(cluster_id, self.own.node_id, stored.incarnation)
        driver = Driver(
            self.config,
            identity,
            loaded,
            state_machine=self.state_machine,
            storage=self._storage,
            transport=self._transport,
            watchers=self.watchers,
            events=self.events,
            meet=self._network.meet,
            applier_type=self.applier_type,
        )
        if loaded.snapshot is not None:
            await driver.applier.restore(loaded.snapshot, self._storage.snapshots)
        self._network.check_single(driver.members)
        driver.introduce(driver.members or roster)
        self._network.meet(driver.members or roster)
        self._network.hear(self.own)
        for member in driver.members:
            if member.node_id == self.own.node_id and member != self.own:
                self.events.tell(
                    RaftEvent.ADDRESS_CHANGED,
                    known=" / ".join(member[1:3]),
                    now=" / ".join(self.own[1:3]),
                )
        self.driver = driver
        return driver

    async def _settled_in(self, driver: Driver[C, R, S]) -> None:
        """In a single-node cluster, wait until the node leads and has applied its log."""
        if len(driver.members) == 1:
            async for _ in self.watchers.add(driver.leadership(), Applied(LogIndex(0))):
                leads = driver.core.role is RaftRole.LEADER
                if leads and driver.applier.index >= driver.core.last_id.index:
                    return

    async def _release(self) -> None:
        reason = "the node was shut down" if self.failure is None else in_words(self.failure)
        if self.driver is not None:
            self.driver.abandon(reason)
        self.watchers.notify(None)
        if self.failure is None:
            self.events.tell(RaftEvent.NODE_STOPPED)
        self.events.close()
        with suppress(OSError):
            await self._transport.close()
        await self._storage.close()
        self.state_machine.close()


def stored_membership(loaded: LoadedState) -> Membership | None:
    """Return the latest membership in the stored log or snapshot, if there is one."""
    for frame in reversed(loaded.frames):
        if frame.kind is EntryKind.CONFIG:
            return Membership.decode(frame.payloads()[-1])
    return None if loaded.snapshot is None else loaded.snapshot.membership


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _ended(admission: asyncio.Future[None]) -> None:
    """Ignore the outcome: a node that was not added retries, and events report the rest."""
    if not admission.cancelled():
        admission.exception()


def _first(error: BaseException) -> BaseException:
    """Return the original error from nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def in_words(error: BaseException) -> str:
    """Format an error, prefixed with its type unless it is a `RaftError`."""
    return str(error) if isinstance(error, RaftError) else f"{type(error).__name__}: {error}"


async def _until(doom: asyncio.Future[None]) -> None:
    await doom
