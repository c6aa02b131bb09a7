"""`RaftNode`: one member of a Raft cluster, and the entry point of the library.

A node opens its storage, binds its port, finds its cluster and runs the driver.

Invariants:

* Every pending call completes when the node stops, whether the cause is a shutdown, a disk failure
  or an exception in the state machine.
* A fatal error stops the node but not the process. `wait_stopped` reports the cause.
* `start` returns once the storage is open and the port is bound. The cluster forms in the
  background, because peers may start much later. `wait_for_leader` waits for it.
* A membership change returns once it is committed. If it fails, the exception says whether it can
  still take effect.
* Maintenance calls (`snapshot`, `compact`, `reconfigure`) work on any node and never change the
  replicated state. Settings that must survive a restart belong in `RaftConfig`.

See Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014).
"""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Literal, NoReturn, Self, TypeVar, get_args
from weakref import WeakValueDictionary

from conveyor_raft.client_session import ClientSession, SessionToken, client_session
from conveyor_raft.config import RECONFIGURABLE, RaftConfig
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, Member, MembershipStatus, NodeId, RaftRole, Term
from conveyor_raft.errors import (
    ForkedProcess,
    InvalidChange,
    NoQuorum,
    PayloadTooLarge,
    RaftError,
    ShuttingDown,
    UnknownOutcome,
)
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.machines.base import StateMachine
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.validation import check_state_machine
from conveyor_raft.network import Peers, RaftNetwork
from conveyor_raft.observability.telemetry import propose_span, traceparent_of
from conveyor_raft.requests.waiters import Deadlines, within
from conveyor_raft.runtime.admin_service import serve_operators
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.runtime.lifecycle import NodeLifecycle
from conveyor_raft.status import (
    Applied,
    LeadershipChanged,
    NodeHealth,
    PeerStatus,
    RaftStatus,
)
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.transport.base import RaftTransport
from conveyor_raft.watch import Watcher

_NOBODY = LeadershipChanged(RaftRole.FOLLOWER, Term(0), None)

if TYPE_CHECKING:
    from opentelemetry.trace import Span

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")
T = TypeVar("T")

ReadConsistency = Literal["local", "lease", "linearizable"]
_CONSISTENCIES = get_args(ReadConsistency)
_ASYNC_READ = (
    "read needs a synchronous function, but this one is `async def`; return the data that you "
    "need from the state and await after the read"
)
_NODES: WeakValueDictionary[int, RaftNode[Any, Any, Any]] = WeakValueDictionary()


def _disable_nodes_in_child() -> None:
    for node in list(_NODES.values()):
        node._disable_after_fork()


os.register_at_fork(after_in_child=_disable_nodes_in_child)


class RaftNode(Generic[C, R, S]):
    """One member of a Raft cluster.

    Use it as an async context manager, or call `start` and `shutdown`. `bootstrap` and `join` are
    alternatives to `start`.

    ```python
    config = RaftConfig(node_id=1, data_dir="data")
    async with RaftNode(config, KeyValueStateMachine()) as node:
        await node.propose(KeyValueCommand.put("color", b"green"))
        color = await node.read(lambda state: state.get("color"))
    ```

    Args:
        config: The node's settings.
        state_machine: The state machine that committed commands are applied to.
        peers: The Raft addresses of the initial members. Without peers, the node forms a
            single-node cluster.
        storage: The log storage. Defaults to SQLite in `config.data_dir`, or to memory if there is
            no data directory.
        transport: The transport. Defaults to gRPC on `config.listen_address`.
    """

    def __init__(
        self,
        config: RaftConfig,
        state_machine: StateMachine[C, R, S],
        peers: Peers = (),
        *,
        storage: LogStorage | None = None,
        transport: RaftTransport | None = None,
    ) -> None:
        check_state_machine(state_machine)
        self.config = config
        self.network = RaftNetwork(config.node_id, peers)
        self._deadlines = Deadlines(config.propose_timeout_ms / 1000)
        self._life = self._new_life(SessionLayer(state_machine), peers, storage, transport)
        _NODES[id(self)] = self

    @classmethod
    async def new(
        cls,
        config: RaftConfig,
        state_machine: StateMachine[C, R, S],
        peers: Peers = (),
        *,
        storage: LogStorage | None = None,
        transport: RaftTransport | None = None,
    ) -> Self:
        """Create a node and start it."""
        node = cls(config, state_machine, peers, storage=storage, transport=transport)
        await node.start()
        return node

    # ------------------------------------------------------------------ lifecycle

    async def start(self) -> None:
        """Open the storage and bind the port.

        The node of a single-node cluster is the leader when this returns. Other clusters form in
        the background; use `wait_for_leader` to wait for them.

        Raises:
            StorageError: The data directory is in use, belongs to another node or is corrupt.
            ListenError: The port cannot be bound.
            FormationError: The peer list is not valid for this node.
        """
        await self._life.start()

    async def bootstrap(self, members: Peers, *, timeout: float | None = None) -> None:
        """Start as an initial member of a new cluster and wait for a leader.

        Use this instead of `start` and `peers`. The cluster forms once every member has called it
        with the same list. A node that already belongs to the cluster resumes from its stored
        state.

        Args:
            members: The initial members. The list may include this node.
            timeout: The time to wait in seconds, or None to wait indefinitely.

        Raises:
            TimeoutError: Not all members started in time. The node keeps waiting for them.
            NodeStopped: The members cannot form a cluster. The chained exception says why.
            FormationError: See `start`.
            StorageError: See `start`.
            ListenError: See `start`.
        """
        self._life.list_peers(members)
        await self.start()
        await self.wait_for_leader(timeout)

    async def join(self, seeds: Sequence[str], *, timeout: float | None = None) -> None:
        """Start as a new member of an existing cluster and wait to be admitted.

        Use this instead of `start` and `peers`. The leader adds the node as a learner, which has no
        vote until you call `promote`. If `RaftConfig.admit_learners` is off on the leader, this
        waits for a call to `add_learner`. A node that already belongs to the cluster resumes from
        its stored state.

        Args:
            seeds: The Raft addresses of one or more current members.
            timeout: The time to wait in seconds, or None to wait indefinitely.

        Raises:
            TimeoutError: The node was not admitted in time. It keeps retrying, and
                `status().waiting_for` gives the reason.
            NodeStopped: The node can never be admitted: the seeds belong to different clusters, or
                its ID is in use or registered with another data directory. The chained exception
                says which.
            FormationError: See `start`.
            StorageError: See `start`.
            ListenError: See `start`.
        """
        self._life.list_peers(seeds, joining=True)
        await self.start()
        await self.wait_for_leader(timeout)

    async def shutdown(self, *, transfer: bool = True) -> None:
        """Stop the node and release its port and storage.

        New requests are rejected, and commands in flight fail with `UnknownOutcome`. Calling this
        twice is safe.

        Args:
            transfer: Whether a leader that is connected to a quorum first transfers leadership,
                which spares the cluster an election timeout.
        """
        if transfer:
            await self._life.resign()
        await self._life.end()
        self._deadlines.cancel()

    async def __aenter__(self) -> Self:
        if not self._life.started or self._life.closing:  # `start` raises if it has stopped.
            await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if not self._life.forked:
            await self.shutdown(transfer=error is None)

    async def wait_stopped(self) -> None:
        """Wait until the node has stopped.

        Raises:
            NodeStopped: The node stopped because of an error, not because of `shutdown`.
        """
        await self._life.wait()

    # ------------------------------------------------------------------ commands

    async def propose(self, command: C, *, timeout: float | None = None) -> R:
        """Replicate a command and return the result of `StateMachine.apply`.

        Only the leader accepts proposals, unless `RaftConfig.forward_proposals` is on.

        Args:
            command: The command to apply.
            timeout: The time to wait in seconds. Defaults to `RaftConfig.propose_timeout_ms`.

        Raises:
            RejectedError: The command had no effect and never will.
            UnknownOutcome: The command may or may not take effect, for example after a timeout.
            CommandRejected: The state machine rejected the command.
        """
        span = propose_span(self._life.own.node_id)
        if span is not None:
            return await self._propose_traced(command, timeout, span)
        future: asyncio.Future[R] = self._life.running().propose(self._encode(command))
        if timeout is None:
            self._deadlines.watch(future)
            return await future
        return await within(timeout, future)

    def propose_nowait(self, command: C) -> asyncio.Future[R]:
        """Submit a command and return a future for its result, without a timeout.

        The outcomes are those of `propose`. Some rejections are raised immediately instead of
        through the future.
        """
        return self._propose(command, None)

    async def propose_many(
        self, commands: Sequence[C], *, timeout: float | None = None
    ) -> list[R | RaftError]:
        """Propose several commands in order, with less overhead than separate calls.

        The call is not atomic: leadership can change after some of the commands. Commands that
        exceed `RaftConfig.max_uncommitted_entries` or `max_uncommitted_bytes` get `Busy` as their
        outcome.

        Returns:
            One result or `RaftError` for each command.

        Raises:
            RejectedError: No command was accepted. One oversized command rejects the whole call.
        """
        driver = self._life.running()
        payloads = self._encode_all(commands)
        futures = driver.propose_many(payloads)
        seconds = self.config.propose_timeout_ms / 1000 if timeout is None else timeout
        outcomes: list[R | RaftError] = []
        try:
            async with asyncio.timeout(seconds):
                if futures:
                    with suppress(RaftError):
                        await futures[-1]  # The last future usually completes last.
                with suppress(RaftError, asyncio.InvalidStateError):
                    return [future.result() for future in futures]
                for future in futures:
                    try:
                        outcomes.append(future.result() if future.done() else await future)
                    except RaftError as error:
                        outcomes.append(error)
        except TimeoutError:
            late = UnknownOutcome(f"no response within {seconds:g} s")
            outcomes += [_outcome(future, late) for future in futures[len(outcomes) :]]
        return outcomes

    def session(
        self, ttl: float = 60.0, *, resume: SessionToken | None = None
    ) -> AbstractAsyncContextManager[ClientSession[C, R]]:
        """Open a client session, in which a retried command is applied at most once.

        A follower needs `RaftConfig.forward_proposals`. The session closes at the end of the
        `async with` block.

        ```python
        async with node.session() as session:
            await session.propose(command)
        ```

        Args:
            ttl: The idle time after which the session expires, in seconds of log time.
            resume: A token from `ClientSession.detach`, to continue a session that was opened on
                another node.

        Raises:
            RejectedError: The session was not opened.
            UnknownOutcome: The session may have been opened. If so, it expires after `ttl`.
        """
        return client_session(
            self._propose_in_session, ttl, resume, self.config.propose_timeout_ms / 1000
        )

    # ------------------------------------------------------------------ reads

    async def state(
        self,
        *,
        consistency: ReadConsistency = "local",
        max_staleness: float | None = None,
        timeout: float | None = None,
    ) -> S:
        """Return this node's applied state, by default without consulting the leader.

        The return value is the live state, not a copy. Do not modify it, and expect it to change at
        the next `await`. The arguments and exceptions are those of `read`.
        """
        return await self.read(
            lambda state: state,
            consistency=consistency,
            max_staleness=max_staleness,
            timeout=timeout,
        )

    async def read(
        self,
        function: Callable[[S], T],
        *,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
    ) -> T:
        """Call a function on this node's state and return its result.

        Any node can serve reads. There are three consistency levels:

        * `linearizable`: the state includes every command acknowledged by any node before the call.
          This costs one round of heartbeats, which concurrent reads share.
        * `lease`: the same guarantee without messages, provided that clock drift is bounded. It
          works only on the leader and requires `RaftConfig.lease_reads`.
        * `local`: this node's state, which may be stale.

        Args:
            function: A synchronous function of the state. It must not modify the state or keep a
                reference to it, because the state can change at every `await`.
            consistency: The consistency level.
            max_staleness: For local reads, the maximum time in seconds since this node heard from
                its leader (or, on the leader, from a quorum). The node must also have applied every
                entry that it knows to be committed.
            timeout: The time to wait in seconds. Defaults to `RaftConfig.propose_timeout_ms`.

        Raises:
            NoQuorum: A quorum did not confirm the leader in time.
            LeaseUnavailable: The leader does not currently hold a lease.
            NotLeader: No leader is known, or a lease read was made on a follower.
            TooStale: The local state may be older than `max_staleness`.
            Busy: Too many reads are pending.
        """
        if consistency not in _CONSISTENCIES:
            raise ValueError(f"unknown consistency {consistency!r}; use one of {_CONSISTENCIES}")
        if inspect.iscoroutinefunction(function):
            raise TypeError(_ASYNC_READ)
        if consistency != "local":
            driver = self._life.running()
            driver.check_room()
            future = driver.pending_requests.read(lease=consistency == "lease")
            seconds = self.config.propose_timeout_ms / 1000 if timeout is None else timeout
            try:
                async with asyncio.timeout(seconds):
                    await future
            except TimeoutError:
                raise NoQuorum(f"the read was not confirmed within {seconds:g} s") from None
        elif max_staleness is not None:
            self._life.running().pending_requests.check_staleness(max_staleness)
        found = function(self._life.state_machine.state)
        if inspect.iscoroutine(found):  # A lambda can wrap an `async def`.
            found.close()
            raise TypeError(_ASYNC_READ)
        return found

    # ------------------------------------------------------------------ membership and leadership

    async def change_membership(
        self, change: MembershipChange, *, timeout: float | None = None
    ) -> None:
        """Change the cluster's membership and wait until the change is committed.

        Only the leader accepts membership changes. A learner must catch up before it is promoted,
        so the call can take as long as a snapshot transfer.

        Args:
            change: The members to add, promote, demote, remove or update.
            timeout: The time to wait in seconds, or None to wait indefinitely.

        Raises:
            RejectedError: The change did not take effect. `InvalidChange` means that it is not
                valid, and `ChangeRefused` that it is not possible now.
            UnknownOutcome: The change may or may not take effect.
        """
        _check(change)
        future = self._life.running().change_membership(change)
        await (future if timeout is None else within(timeout, future))

    async def add_learner(self, node_id: int, raft_address: str, client_address: str = "") -> None:
        """Add a node as a learner, which receives the log but has no vote.

        Then start the node with an empty data directory and any current members as its peers. A
        node that calls `join` is added automatically.
        """
        member = Member(NodeId(node_id), raft_address, client_address)
        await self.change_membership(MembershipChange(add=(member,)))

    async def promote(self, node_id: int) -> None:
        """Promote a learner to a voter once it has caught up."""
        await self.change_membership(MembershipChange(promote=(NodeId(node_id),)))

    async def remove(self, node_id: int) -> None:
        """Remove a member. A leader that removes itself then transfers leadership."""
        await self.change_membership(MembershipChange(remove=(NodeId(node_id),)))

    async def transfer_leadership(self, to: int | None = None) -> NodeId:
        """Transfer leadership to another voter and return the new leader's ID.

        The transfer takes at most twice the maximum election timeout. Meanwhile, proposals and
        reads fail with `TransferInProgress`.

        Args:
            to: The target's node ID. Defaults to the most up-to-date voter. Naming the current
                leader has no effect.

        Raises:
            NotLeader: This node is not the leader.
            TransferInProgress: Another transfer is in progress.
            InvalidChange: The target is not a voter, or there is no other voter.
            TransferFailed: The target did not become leader. This node or a third one leads.
        """
        driver = self._life.running()
        if to == self.node_id and self.is_leader:
            return self.node_id
        events, target = self.events, None if to is None else NodeId(to)
        whom = "the most up-to-date voter" if to is None else f"node {to}"
        events.tell(RaftEvent.TRANSFER_BEGAN, to=whom)
        try:
            leader_id: NodeId = await driver.pending_requests.transfer(target)
        except RaftError as error:
            events.tell(RaftEvent.TRANSFER_FAILED, reason=str(error))
            raise
        events.tell(RaftEvent.TRANSFER_ENDED, leader=leader_id)
        return leader_id

    # ------------------------------------------------------------------ local maintenance

    async def snapshot(self) -> LogIndex:
        """Take a snapshot of the applied state and return its index once it is durable.

        Nodes take snapshots automatically (see `RaftConfig.snapshot_interval_entries`). Call this
        before a backup or before moving the process.

        Raises:
            StorageError: The snapshot could not be written. No data is lost.
            NotReady: The cluster has not formed yet.
        """
        meta = await self._life.running().snapshots.ask()
        return meta.index

    async def open_snapshot(self) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Take a snapshot and open it for reading, for example to write a backup.

        Raises:
            StorageError: The snapshot could not be written. No data is lost.
            NotReady: The cluster has not formed yet.
        """
        keeper = self._life.running().snapshots
        return await keeper.newest(await keeper.ask())

    async def compact(self, keep: int | None = None) -> LogIndex:
        """Take a snapshot, compact the log and return the index of the first entry kept.

        Entries that a live follower still needs are always kept.

        Args:
            keep: The number of entries to keep for followers that lag slightly. Defaults to
                `RaftConfig.snapshot_trailing_entries`.

        Raises:
            StorageError: The snapshot could not be written, so the log was not compacted.
        """
        if keep is not None and keep < 0:
            raise ValueError(f"keep is {keep}; it must not be negative")
        driver = self._life.running()
        await driver.snapshots.ask()
        return await driver.snapshots.compact(
            self.config.snapshot_trailing_entries if keep is None else keep
        )

    async def reconfigure(self, **fields: Any) -> RaftConfig:
        """Change settings of the running node and return the resulting configuration.

        `conveyor_raft.config.RECONFIGURABLE` lists the settings that can change: timeouts, limits
        and snapshot intervals. Use the same timeouts on every member.

        Raises:
            ValueError: A setting is unknown, cannot change at run time or has an invalid value.
                Nothing was changed.
        """
        for name in fields:
            if name not in RaftConfig.model_fields:
                raise ValueError(f"RaftConfig has no setting {name!r}")
            if name not in RECONFIGURABLE:
                raise ValueError(
                    f"{name} cannot change while the node is running; restart the node with the "
                    "new value"
                )
        config = RaftConfig(**{**dict(self.config), **fields})
        self._life.reconfigure(config)
        self.config = config
        self._deadlines.seconds = config.propose_timeout_ms / 1000
        return config

    # ------------------------------------------------------------------ status

    async def wait_for_leader(self, timeout: float | None = None) -> Member:
        """Wait until this node knows a leader, and return the leader.

        Raises:
            TimeoutError: No leader was known in time. `status().waiting_for` may give the reason.
            NodeStopped: The node stopped because of an error.
        """
        self._life.raise_failure()  # A failed node's last known leader is stale.
        async with asyncio.timeout(timeout):
            async for _ in self.watch():
                if (leader := self.leader_member) is not None:
                    return leader
        self._life.raise_failure()
        raise ShuttingDown("the node was shut down")

    async def wait_applied(self, index: int, timeout: float | None = None) -> None:
        """Wait until this node has applied the log up to `index`."""
        async with asyncio.timeout(timeout):
            async for event in self.watch():
                if isinstance(event, Applied) and event.index >= index:
                    return
        self._life.raise_failure()
        raise ShuttingDown("the node was shut down")

    def watch(self) -> Watcher:
        """Return an async iterator of `NodeEvent`: the current values, then each change.

        A slow consumer skips intermediate values and sees only the latest. The iterator ends when
        the node stops.
        """
        driver = self._life.driver
        leadership = _NOBODY if driver is None else driver.leadership()
        return self._life.watchers.add(leadership, Applied(self.applied_index))

    def status(self) -> RaftStatus:
        """Return the node's current status."""
        driver = self._life.driver
        peers = []
        if driver is not None:
            peers = [
                _peer(driver, member)
                for member in driver.members
                if member.node_id != driver.identity.node_id
            ]
        return RaftStatus(
            node_id=self.node_id,
            cluster_id=self.cluster_id,
            role=self.role,
            term=self.term,
            leader_id=self.leader_id,
            last_index=LogIndex(0) if driver is None else driver.core.last_id.index,
            commit_index=self.commit_index,
            applied_index=self.applied_index,
            snapshot_index=self._snapshot_index,
            members=self.members,
            peers=tuple(peers),
            waiting_for=self.network.waiting_for,
            suspect=driver is not None and driver.core.is_suspect,
            suspicion=self._suspicion,
            disk_obstacle="" if driver is None else driver.obstacle,
            standing=MembershipStatus.STRANGER if driver is None else driver.core.standing,
            stopped_because=None if self._life.failure is None else str(self._life.failure),
            health=NodeHealth() if driver is None else driver.health,
            statistics=self.statistics(),
            generation=self.generation,
            parts={} if driver is None else _parts(driver.core.membership),
        )

    def statistics(self) -> dict[str, int]:
        """Return the node's counters and gauges. Counters restart with the node."""
        return {} if self._life.driver is None else self._life.driver.statistics()

    @property
    def events(self) -> EventLog:
        """The node's recent and future events, each with a stable code."""
        return self._life.events

    @property
    def machine(self) -> Any:
        """The state machine that was passed to the constructor."""
        return self._life.state_machine.inner

    @property
    def generation(self) -> int:
        """The generation of the state, starting at 1.

        Restoring a backup or recovering a cluster replaces the state and increments the generation.
        Sessions and cached state from an earlier generation are invalid.
        """
        return self._life.state_machine.generation

    @property
    def index_shift(self) -> int:
        """The offset that is added to the log index to give `Entry.index` after a restore."""
        return self._life.state_machine.shift

    @property
    def node_id(self) -> NodeId:
        """The ID of this node."""
        return self._life.own.node_id

    @property
    def address(self) -> str:
        """The advertised Raft address. Empty before the node has started."""
        return self._life.own.raft_address

    @property
    def cluster_id(self) -> str:
        """The cluster ID in hexadecimal. Empty until the cluster has formed."""
        return "" if self._life.driver is None else self._life.driver.identity.cluster_id.hex()

    @property
    def role(self) -> RaftRole:
        """The node's current role."""
        return RaftRole.FOLLOWER if self._life.driver is None else self._life.driver.core.role

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it is the leader."""
        return self.role is RaftRole.LEADER

    @property
    def term(self) -> Term:
        """The latest term that this node has seen."""
        return Term(0) if self._life.driver is None else self._life.driver.core.term

    @property
    def leader_id(self) -> NodeId | None:
        """The ID of the leader, or None if this node knows no leader."""
        return None if self._life.driver is None else self._life.driver.core.leader_id

    @property
    def leader_member(self) -> Member | None:
        """The leader and its addresses, or None if this node knows no leader."""
        return None if self._life.driver is None else self._life.driver.member(self.leader_id)

    @property
    def members(self) -> tuple[Member, ...]:
        """The current members. Empty until the cluster has formed."""
        return () if self._life.driver is None else self._life.driver.members

    @property
    def commit_index(self) -> LogIndex:
        """The highest index that this node knows to be committed."""
        return LogIndex(0) if self._life.driver is None else self._life.driver.core.commit_index

    @property
    def applied_index(self) -> LogIndex:
        """The highest index that this node has applied."""
        return LogIndex(0) if self._life.driver is None else self._life.driver.applier.index

    @property
    def _suspicion(self) -> str:
        driver, told = self._life.driver, self.events.newest.get(RaftEvent.SUSPECT)
        if driver is None or not driver.core.is_suspect or told is None:
            return ""
        return str(told.fields["reason"])

    @property
    def _snapshot_index(self) -> LogIndex:
        snapshot = None if self._life.driver is None else self._life.driver.core.snapshot
        return LogIndex(0) if snapshot is None else snapshot.index

    # ------------------------------------------------------------------ internals

    def _new_life(
        self,
        state_machine: SessionLayer[C, R, S],
        peers: Peers,
        storage: LogStorage | None,
        transport: RaftTransport | None,
    ) -> NodeLifecycle[C, R, S]:
        life = NodeLifecycle(
            self.config, state_machine, self.network, storage=storage, transport=transport
        )
        life.offered.append(partial(serve_operators, self))
        return life

    def _disable_after_fork(self) -> None:
        """In a forked child, make every operation raise as soon as it is called.

        A check inside the coroutines would not do: a child that submits one to the node's event
        loop waits forever, because the loop's thread does not survive the fork.
        """
        self._life.leave_to_parent()
        if not self._life.forked:
            return

        def reject(*args: object, **kwargs: object) -> NoReturn:
            raise ForkedProcess(str(self._life.failure))

        for name, member in vars(RaftNode).items():
            waits = inspect.iscoroutinefunction(member) or name in {"session", "watch"}
            if waits and not name.startswith("_"):
                setattr(self, name, reject)

    def _propose(self, command: C, traceparent: str | None) -> asyncio.Future[R]:
        return self._life.running().propose(self._encode(command), traceparent)

    def _encode(self, command: C) -> bytes:
        try:
            payload = self._life.state_machine.encode_command(command)
        except (AttributeError, TypeError) as error:
            raise TypeError(
                f"cannot encode the command {command!r:.200} ({error}); check the types of its "
                "fields"
            ) from error
        if len(payload) > self.config.max_payload_bytes:
            raise PayloadTooLarge(len(payload), self.config.max_payload_bytes)
        return payload

    def _encode_all(self, commands: Sequence[C]) -> list[bytes]:
        try:
            payloads = self._life.state_machine.encode_commands(commands)
        except (AttributeError, TypeError):
            return [self._encode(command) for command in commands]  # This names the bad command.
        largest = max(map(len, payloads), default=0)
        if largest > self.config.max_payload_bytes:
            raise PayloadTooLarge(largest, self.config.max_payload_bytes)
        return payloads

    async def _propose_in_session(self, command: Any, timeout: float) -> Any:
        return await self.propose(command, timeout=timeout)

    async def _propose_traced(self, command: C, timeout: float | None, span: Span) -> R:
        try:
            future = self._propose(command, traceparent_of(span))
            seconds = self.config.propose_timeout_ms / 1000 if timeout is None else timeout
            return await within(seconds, future)
        except RaftError as error:
            span.record_exception(error)
            raise
        finally:
            span.end()


def _outcome(future: asyncio.Future[R], late: RaftError) -> R | RaftError:
    """Return a command's outcome. If it is still pending, cancel it and return `late`."""
    if not future.done():
        future.cancel()
    try:
        return late if future.cancelled() else future.result()
    except RaftError as error:
        return error


def _check(change: MembershipChange) -> None:
    """Reject node IDs that are not integers, which would crash the leader's core."""
    added = [member.node_id for member in (*change.add, *change.update)]
    for node_id in (*added, *change.promote, *change.demote, *change.remove):
        if not isinstance(node_id, int):
            raise InvalidChange(f"the node ID {node_id!r} is not an integer")


def _peer(driver: Driver[Any, Any, Any], member: Member) -> PeerStatus:
    node_id = member.node_id
    progress = driver.core.progress.get(node_id)
    connected = node_id in driver.connected
    if progress is None:
        return PeerStatus(node_id, member.raft_address, connected)
    state = type(progress.state).__name__.lower()
    return PeerStatus(node_id, member.raft_address, connected, progress.match, state)


def _parts(membership: Membership | None) -> dict[NodeId, str]:
    if membership is None:
        return {}
    parts = {member.node_id: "voter" for member in membership.members}
    parts |= dict.fromkeys(membership.learners, "learner")
    return parts | dict.fromkeys(membership.leaving, "leaving")
