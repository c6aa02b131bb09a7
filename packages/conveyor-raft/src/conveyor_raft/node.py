"""`RaftNode`: one member of a cluster, from its start to its end.

What for: this is what a user of conveyor-raft holds. It opens the disk, binds the port, finds its
cluster, lets the driver run, and puts the outcome of everything into words.

Rules kept:

* Whoever waits is told, whatever ends the node: shutdown, a failed disk, a broken state machine.
* A fatal error stops this node, says why, and leaves the process to its owner (`wait_stopped`).
* `start` returns when the disk is open and the port is bound; forming a cluster with others goes on
  in the background, because they may start much later. `wait_for_leader` waits for it.
* A change of the membership returns when it is in force for good, and says otherwise whether it may
  still come about.
* Upkeep (a snapshot now, a shorter log, other settings) changes nothing that the cluster has agreed
  upon, works on any node, and survives nothing: what is to stay is written in the `RaftConfig`.

Theory: Raft (Ongaro and Ousterhout, 2014); the names of the methods are those of its clients.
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
from conveyor_raft.driver import Driver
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
    "read takes a function that returns at once, and this one is `async def`; have it return what"
    " you need of the state, and go on with that after the read"
)
_NODES: WeakValueDictionary[int, RaftNode[Any, Any, Any]] = WeakValueDictionary()


def _disable_nodes_in_child() -> None:
    for node in list(_NODES.values()):
        node._disable_after_fork()


os.register_at_fork(after_in_child=_disable_nodes_in_child)


class RaftNode(Generic[C, R, S]):
    """One member of a cluster. Use it as `async with`, or call `start` and `shutdown`.

    `peers` are the raft addresses of the members that form the cluster together; a node without is
    a cluster of one. `bootstrap` and `join` are other ways to begin. `storage` and `transport`
    default to what the config says: SQLite in `data_dir` or memory, and gRPC on `listen_address`.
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
        """Construct and start a node."""
        node = cls(config, state_machine, peers, storage=storage, transport=transport)
        await node.start()
        return node

    # ------------------------------------------------------------------ life

    async def start(self) -> None:
        """Open the disk and bind the port; a cluster of one leads when this returns.

        Raises:
            StorageError: the data directory is in use, belongs to somebody else, or is damaged.
            ListenError: the port is taken.
            FormationError: the peers cannot be this node's.
        """
        await self._life.start()

    async def bootstrap(self, members: Peers, *, timeout: float | None = None) -> None:
        """Start as one of the first members of a new cluster, and wait until it has a leader.

        Instead of `start`, and of `peers`: each member calls it with the same members, itself
        among them or not, and nobody begins before all are there. A node that belongs to the
        cluster already goes on with what it has.

        Raises:
            TimeoutError: not all came in time; the node goes on waiting for them.
            NodeStopped: the members cannot form this cluster; the cause says why.
            FormationError, StorageError, ListenError: as for `start`.
        """
        self._life.list_peers(members)
        await self.start()
        await self.wait_for_leader(timeout)

    async def join(self, seeds: Sequence[str], *, timeout: float | None = None) -> None:
        """Start as a new member of a cluster that exists, and wait until it has taken this node in.

        Instead of `start`, and of `peers`: `seeds` are addresses of any of its members. The leader
        adds this node as a learner, unless its `RaftConfig.admit_learners` forbids it; then this
        waits for `add_learner`. A learner has no vote: `promote` gives it one. A node that belongs
        to the cluster already goes on with what it has.

        Raises:
            TimeoutError: it was not taken in in time; `status().waiting_for` says why, and the node
                goes on trying.
            NodeStopped: it never can be: the seeds belong to different clusters, or the node's id
                is taken, or known with another data directory; the cause says which.
            FormationError, StorageError, ListenError: as for `start`.
        """
        self._life.list_peers(seeds, joining=True)
        await self.start()
        await self.wait_for_leader(timeout)

    async def shutdown(self, *, transfer: bool = True) -> None:
        """Stop: refuse what is new, tell everybody who waits, release port and disk.

        A leader hands its leadership over first, if a majority is connected, so that the others
        need not miss it; `transfer=False` leaves that out. Safe to call twice. Commands under way
        end as `UnknownOutcome`.
        """
        if transfer:
            await self._life.resign()
        await self._life.end()
        self._deadlines.cancel()

    async def __aenter__(self) -> Self:
        if not self._life.started or self._life.closing:  # of one that has ended, start says so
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
        """Return when the node was shut down; raise `NodeStopped` when it stopped by itself."""
        await self._life.wait()

    # ------------------------------------------------------------------ commands

    async def propose(self, command: C, *, timeout: float | None = None) -> R:
        """Have the command agreed and applied; return what `apply` returned. Leader only.

        `timeout` is in seconds; without one it is `RaftConfig.propose_timeout_ms`.

        Raises:
            RejectedError: the command surely had and will have no effect.
            UnknownOutcome: it may have; a time-out is one of these.
            CommandRejected: the state machine refused it.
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
        """As `propose`, with a future and without a time limit. Some refusals raise at once."""
        return self._propose(command, None)

    async def propose_many(
        self, commands: Sequence[C], *, timeout: float | None = None
    ) -> list[R | RaftError]:
        """Propose commands in order, as cheaply as possible; return one outcome for each.

        They are not atomic: another node may lead after some of them, and those that find no room
        (`RaftConfig.max_uncommitted_entries`, `max_uncommitted_bytes`) have a `Busy` as outcome.

        Raises:
            RejectedError: none of them was accepted; one that is too large is enough.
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
                        await futures[-1]  # which is answered last, as a rule
                with suppress(RaftError, asyncio.InvalidStateError):
                    return [future.result() for future in futures]
                for future in futures:
                    try:
                        outcomes.append(future.result() if future.done() else await future)
                    except RaftError as error:
                        outcomes.append(error)
        except TimeoutError:
            late = UnknownOutcome(f"no answer within {seconds:g} s")
            outcomes += [_outcome(future, late) for future in futures[len(outcomes) :]]
        return outcomes

    def session(
        self, ttl: float = 60.0, *, resume: SessionToken | None = None
    ) -> AbstractAsyncContextManager[ClientSession[C, R]]:
        """Open a session: in it, a command that is proposed again takes effect once. Leader only.

            async with node.session() as session:
                await session.propose(command)

        It ends when nothing was proposed in it for `ttl` seconds of the log's time, or with the
        `async with`. `resume` goes on with one that was detached from another node.

        Raises:
            RejectedError: it was not opened.
            UnknownOutcome: it may have been opened; it will expire by itself.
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
        """Return this node's applied state, by default as it is here; it must not be changed.

        What `read` says about the arguments and the errors holds here, too. What is returned is
        the state itself: it goes on changing with the next `await`.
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
        """Return what the function returns for this node's state; on any node of the cluster.

        `linearizable`: the state holds everything that was acknowledged, anywhere, before the call;
        it costs a round of messages that all reads of the moment share. `lease`: the same without
        messages, on a leader only and if `RaftConfig.lease_reads` allows it; as safe as the clocks.
        `local`: the state as it is here, perhaps behind; with `max_staleness`, in seconds, only if
        this node has heard of its leader (and a leader of its quorum) since then, and has applied
        all that it knows to be agreed. The function must neither change the state nor keep a
        reference to it, and is no `async def`: the state changes with every `await`. `timeout` is
        in seconds.

        Raises:
            NoQuorum: no majority has confirmed the leader in time.
            LeaseUnavailable: there is no lease at the moment.
            NotLeader: nobody is known to lead, or this node does not and was asked for its lease.
            TooStale: a local read, and the state may be older than `max_staleness`.
            Busy: too many reads wait.
        """
        if consistency not in _CONSISTENCIES:
            raise ValueError(f"there is no consistency {consistency!r}, only {_CONSISTENCIES}")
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
        if inspect.iscoroutine(found):  # of a lambda around an `async def`
            found.close()
            raise TypeError(_ASYNC_READ)
        return found

    # ------------------------------------------------------------------ membership and leadership

    async def change_membership(
        self, change: MembershipChange, *, timeout: float | None = None
    ) -> None:
        """Change who belongs to the cluster; return when that is in force for good. Leader only.

        Whoever is promoted must catch up first, so this can take as long as a snapshot does;
        `timeout` is in seconds, and without one this waits.

        Raises:
            RejectedError: the change does not take place; `InvalidChange` says that it never could,
                `ChangeRefused` why it does not now.
            UnknownOutcome: it may take place.
        """
        _check(change)
        future = self._life.running().change_membership(change)
        await (future if timeout is None else within(timeout, future))

    async def add_learner(self, node_id: int, raft_address: str, client_address: str = "") -> None:
        """Let a node belong to the cluster without a vote; start it afterwards, with an empty disk.

        Its peers are then any members of the cluster. A node that calls `join` is added by itself.
        """
        member = Member(NodeId(node_id), raft_address, client_address)
        await self.change_membership(MembershipChange(add=(member,)))

    async def promote(self, node_id: int) -> None:
        """Give a learner a vote, once it has caught up."""
        await self.change_membership(MembershipChange(promote=(NodeId(node_id),)))

    async def remove(self, node_id: int) -> None:
        """Let a node belong to the cluster no longer; the leader itself then hands over."""
        await self.change_membership(MembershipChange(remove=(NodeId(node_id),)))

    async def transfer_leadership(self, to: int | None = None) -> NodeId:
        """Hand leadership over, to the most advanced voter unless one is named; return who has it.

        Until it has ended, two of the longest election timeouts at most, proposals and reads are
        refused with `TransferInProgress`. Naming the leader itself changes nothing.

        Raises:
            NotLeader: this node does not lead.
            TransferInProgress: another transfer is under way.
            InvalidChange: there is no such other voter.
            TransferFailed: it has not worked; this node, or another one, leads.
        """
        driver = self._life.running()
        if to == self.node_id and self.is_leader:
            return self.node_id
        events, target = self.events, None if to is None else NodeId(to)
        whom = "the most advanced voter" if to is None else f"node {to}"
        events.tell(RaftEvent.TRANSFER_BEGAN, to=whom)
        try:
            leader_id: NodeId = await driver.pending_requests.transfer(target)
        except RaftError as error:
            events.tell(RaftEvent.TRANSFER_FAILED, reason=str(error))
            raise
        events.tell(RaftEvent.TRANSFER_ENDED, leader=leader_id)
        return leader_id

    # ------------------------------------------------------------------ upkeep of this node

    async def snapshot(self) -> LogIndex:
        """Take a snapshot of everything that is applied by now; return its index when it is kept.

        Nodes do so by themselves (`RaftConfig.snapshot_interval_entries`); call this before a
        backup, or before the process is moved.

        Raises:
            StorageError: the disk has refused it; nothing is lost.
            NotReady: there is no cluster yet.
        """
        meta = await self._life.running().snapshots.ask()
        return meta.index

    async def open_snapshot(self) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Take a snapshot as `snapshot` does, and open it: the state as a file, for backups.

        Raises:
            StorageError: the disk has refused it; nothing is lost.
            NotReady: there is no cluster yet.
        """
        keeper = self._life.running().snapshots
        return await keeper.newest(await keeper.ask())

    async def compact(self, keep: int | None = None) -> LogIndex:
        """Take a snapshot, and free the log behind it; return the first entry that is kept.

        `keep` entries stay for followers that are a little late, by default
        `RaftConfig.snapshot_trailing_entries`; what a live follower still needs stays in any case.

        Raises:
            StorageError: the disk has refused the snapshot; nothing was freed.
        """
        if keep is not None and keep < 0:
            raise ValueError(f"keep is {keep}; it must not be negative")
        driver = self._life.running()
        await driver.snapshots.ask()
        return await driver.snapshots.compact(
            self.config.snapshot_trailing_entries if keep is None else keep
        )

    async def reconfigure(self, **fields: Any) -> RaftConfig:
        """Change settings while the node runs; return all of them as they are now.

        `config.RECONFIGURABLE` names those that can change: timeouts, limits, the rhythm of
        snapshots. Give every member the same timeouts.

        Raises:
            ValueError: a setting that cannot change or does not exist, or a value that makes no
                sense; nothing has changed.
        """
        for name in fields:
            if name not in RaftConfig.model_fields:
                raise ValueError(f"RaftConfig has no setting {name!r}")
            if name not in RECONFIGURABLE:
                raise ValueError(f"{name} cannot change while the node runs; restart it with it")
        config = RaftConfig(**{**dict(self.config), **fields})
        self._life.reconfigure(config)
        self.config = config
        self._deadlines.seconds = config.propose_timeout_ms / 1000
        return config

    # ------------------------------------------------------------------ what can be seen

    async def wait_for_leader(self, timeout: float | None = None) -> Member:
        """Return the leader as soon as this node knows one.

        Raises:
            TimeoutError: there was none in time; `status().waiting_for` may say why.
            NodeStopped: the node has stopped by itself.
        """
        self._life.raise_failure()  # The last leader that it knew is no news.
        async with asyncio.timeout(timeout):
            async for _ in self.watch():
                if (leader := self.leader_member) is not None:
                    return leader
        self._life.raise_failure()
        raise ShuttingDown("the node was shut down")

    async def wait_applied(self, index: int, timeout: float | None = None) -> None:
        """Return when everything up to the index is in this node's state."""
        async with asyncio.timeout(timeout):
            async for event in self.watch():
                if isinstance(event, Applied) and event.index >= index:
                    return
        self._life.raise_failure()
        raise ShuttingDown("the node was shut down")

    def watch(self) -> Watcher:
        """Return an async iterator over `NodeEvent`: the levels of now, then every change.

        A slow watcher sees the newest level, not each step. It ends when the node stops.
        """
        driver = self._life.driver
        leadership = _NOBODY if driver is None else driver.leadership()
        return self._life.watchers.add(leadership, Applied(self.applied_index))

    def status(self) -> RaftStatus:
        """Return one picture of the node."""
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
        """Return counters since the start."""
        return {} if self._life.driver is None else self._life.driver.statistics()

    @property
    def events(self) -> EventLog:
        """What has happened to this node, under stable codes, and what happens next."""
        return self._life.events

    @property
    def machine(self) -> Any:
        """The state machine that the node was given."""
        return self._life.state_machine.inner

    @property
    def generation(self) -> int:
        """How often the state was replaced by one that is not its continuation, from 1.

        A restored backup begins a generation, and so does a recovered cluster; what a client holds
        of an earlier one (sessions, cached state) is void.
        """
        return self._life.state_machine.generation

    @property
    def index_shift(self) -> int:
        """What `Entry.index` is ahead of the log's index, since a state came from elsewhere."""
        return self._life.state_machine.shift

    @property
    def node_id(self) -> NodeId:
        """This node."""
        return self._life.own.node_id

    @property
    def address(self) -> str:
        """The raft address that the peers are told; empty before the start."""
        return self._life.own.raft_address

    @property
    def cluster_id(self) -> str:
        """The cluster, as hexadecimal digits; empty while there is none."""
        return "" if self._life.driver is None else self._life.driver.identity.cluster_id.hex()

    @property
    def role(self) -> RaftRole:
        """What this node is at the moment."""
        return RaftRole.FOLLOWER if self._life.driver is None else self._life.driver.core.role

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows."""
        return self.role is RaftRole.LEADER

    @property
    def term(self) -> Term:
        """The newest term that this node has seen."""
        return Term(0) if self._life.driver is None else self._life.driver.core.term

    @property
    def leader_id(self) -> NodeId | None:
        """Who leads, as far as this node knows."""
        return None if self._life.driver is None else self._life.driver.core.leader_id

    @property
    def leader_member(self) -> Member | None:
        """The leader with its addresses."""
        return None if self._life.driver is None else self._life.driver.member(self.leader_id)

    @property
    def members(self) -> tuple[Member, ...]:
        """The membership in force; empty while there is no cluster."""
        return () if self._life.driver is None else self._life.driver.members

    @property
    def commit_index(self) -> LogIndex:
        """Everything up to here is agreed, as far as this node knows."""
        return LogIndex(0) if self._life.driver is None else self._life.driver.core.commit_index

    @property
    def applied_index(self) -> LogIndex:
        """Everything up to here is in this node's state."""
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

    # ------------------------------------------------------------------ inside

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
                f"the command {command!r:.200} cannot be encoded ({error}); check the types"
                " of what is in it"
            ) from error
        if len(payload) > self.config.max_payload_bytes:
            raise PayloadTooLarge(len(payload), self.config.max_payload_bytes)
        return payload

    def _encode_all(self, commands: Sequence[C]) -> list[bytes]:
        try:
            payloads = self._life.state_machine.encode_commands(commands)
        except (AttributeError, TypeError):
            return [self._encode(command) for command in commands]  # which names the wrong one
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
    """Return how a command has ended; for one that has not, `late`, and nobody waits any more."""
    if not future.done():
        future.cancel()
    try:
        return late if future.cancelled() else future.result()
    except RaftError as error:
        return error


def _check(change: MembershipChange) -> None:
    """Refuse ids that are no numbers here, before they reach the core: it would stop the leader."""
    added = [member.node_id for member in (*change.add, *change.update)]
    for node_id in (*added, *change.promote, *change.demote, *change.remove):
        if not isinstance(node_id, int):
            raise InvalidChange(f"the node id {node_id!r} is no number; write it as an int")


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
