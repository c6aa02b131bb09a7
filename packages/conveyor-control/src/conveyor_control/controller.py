"""The facade that ties one node's leadership, membership, barriers and scans together.

The underlying components are independent of each other. The controller connects them: the lease
determines who may announce a barrier, membership determines who participates, and the outcome of a
round records which nodes were unresponsive. A standalone process needs no controller.

Invariants:

- If a lease is configured, it alone determines the leader, so a node that joins with a lower ID
  does not take over. Membership decides only when there is no lease.
- A departing node first hands over leadership, then its work, and participates in barriers until
  that is done.
- The cluster watermark never decreases, and does not advance while any node may hold older events.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, TypeAlias

from conveyor_control.assignment.snapshot_store import AssignmentSnapshotStore
from conveyor_control.barrier.coordinator import BarrierCoordinator, BarrierLimits
from conveyor_control.barrier.grpc_calls import BarrierLink, BarrierListener
from conveyor_control.barrier.messages import (
    BarrierAck,
    BarrierAnnouncement,
    Phase,
    QuorumOutcome,
    Reached,
    TimedOut,
)
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.errors import LeaseError, StoreError, UnreadableObject
from conveyor_control.kv.base import ClusterKv
from conveyor_control.leadership.leader import leader_of
from conveyor_control.leadership.leader_lease import (
    LeaderLease,
    LeaderLeaseStore,
    lease_grants_leadership,
)
from conveyor_control.leadership.lease_manager import LeaderLeaseManager
from conveyor_control.members import (
    UNASSIGNED,
    NodeId,
    NodeInfo,
    NodeState,
    assignable_node_ids,
)
from conveyor_control.peer_channels import PeerChannels
from conveyor_control.scan.query_handler import QueryHandlerSlot
from conveyor_control.watch import Watch

if TYPE_CHECKING:
    from conveyor_control.scan.query_handler import RemoteQueryHandler, StreamingQueryHandler

SNAPSHOT_VERSION_KEY = "control:snapshot-version"
DRAINED_VERSION_KEY = "control:drained-version"
_UNRESPONSIVE_SECONDS = 60.0
_POLL_SECONDS = 0.025
_POLL_SECONDS_BESIDE_CALLS = 0.25

Locality: TypeAlias = tuple[str, ...]
"""A failure domain as a path from the largest unit down, such as `(region, zone, rack)`."""


class ClusterController:
    """One node's view of its cluster: leadership, membership, barriers and scans.

    `members` is a watch of the other nodes. Without it, the node is alone.

    ```python
    controller = ClusterController(node_id, kv, snapshots, gossip.members)
    controller.set_leader_lease(leases, lease_store)
    task = leases.spawn(shutdown, controller.is_candidate)
    await controller.start_barrier_server("127.0.0.1:7946")
    ```
    """

    def __init__(
        self,
        instance_id: NodeId,
        kv: ClusterKv,
        snapshot: AssignmentSnapshotStore | None = None,
        members: Watch[list[NodeInfo]] | None = None,
        *,
        clock: Clock = SYSTEM_CLOCK,
        limits: BarrierLimits | None = None,
    ) -> None:
        self._me = instance_id
        self._kv = kv
        self._snapshots = snapshot
        self._members = members or Watch([])
        self._clock = clock
        self._barriers = BarrierCoordinator(kv, limits=limits)
        self._barriers.set_leader_election(instance_id, self._members, self._holder_of)
        self._handlers = QueryHandlerSlot()
        self._leases: LeaderLeaseManager | None = None
        self._lease_store: LeaderLeaseStore | None = None
        self._lease: Watch[LeaderLease | None] | None = None
        self._active = True
        self._draining = False
        self._locality: Locality = ()
        self._unresponsive: dict[NodeId, float] = {}
        self._min_watermark_ms: int | None = None

    def instance_id(self) -> NodeId:
        """Return this node's ID."""
        return self._me

    def kv(self) -> ClusterKv:
        """Return the key-value slots of the cluster."""
        return self._kv

    def members_watch(self) -> Watch[list[NodeInfo]]:
        """Return the watch of the other nodes."""
        return self._members

    def snapshot_store(self) -> AssignmentSnapshotStore | None:
        """Return the assignment store, or None if there is none."""
        return self._snapshots

    # Leadership

    def set_leader_lease(self, leases: LeaderLeaseManager, store: LeaderLeaseStore) -> None:
        """Determine leadership from a lease manager. Only the first call has an effect."""
        if self._lease is None:
            self._leases, self._lease_store = leases, store
            self._lease = leases.lease_watch()

    def set_leader_lease_watch(self, lease: Watch[LeaderLease | None]) -> None:
        """Determine leadership from an externally managed lease and the wall clock."""
        if self._lease is None:
            self._lease = lease

    def current_leader(self) -> NodeId | None:
        """Return the leader as far as this node knows, or None."""
        if self._lease is not None:
            return self._lease.value.owner if self._lease.value else None
        return self._first_member()

    def is_leader(self) -> bool:
        """Return whether this node is the leader now. Writes must still carry the token."""
        if self._leases is not None:
            return self._leases.is_leader()
        if self._lease is not None:
            return lease_grants_leadership(self._lease.value, self._me, self._clock.wall_ms())
        return self.is_gossip_leader()

    def is_gossip_leader(self) -> bool:
        """Return whether this node would be the leader without a lease."""
        return self._first_member() == self._me

    def is_candidate(self) -> bool:
        """Return whether this node is eligible to lead. Pass this to `LeaderLeaseManager.spawn`."""
        return self._active and not self._draining

    def set_active(self, active: bool) -> None:
        """Set whether this node has finished starting and accepts work."""
        self._active = active

    async def hand_over(self) -> None:
        """Begin a graceful shutdown: release the lease if held, then start draining.

        Raises:
            LeaseError: The release failed. Other nodes may have to wait for the lease to expire.
        """
        try:
            if self._leases is not None and self._leases.is_leader():
                await self._leases.release()
        finally:
            self.begin_drain()

    def begin_drain(self) -> None:
        """Stop accepting new work, and stop renewing the lease."""
        self._draining = True

    def is_draining(self) -> bool:
        """Return whether this node is draining."""
        return self._draining

    def _first_member(self) -> NodeId | None:
        active = {m.node_id for m in self._members.value if m.state is NodeState.ACTIVE}
        return leader_of(active | ({self._me} if self.is_candidate() else set()))

    async def _holder_of(self, term: int) -> NodeId | None:
        """Return the leader of a term. See `BarrierCoordinator.set_leader_election`."""
        if self._lease is None:
            return self._first_member() if not term else None
        lease = self._lease.value
        if term and self._lease_store is not None and (lease is None or lease.token < term):
            try:
                lease = await self._lease_store.load()
            except LeaseError as error:
                raise TimeoutError(
                    f"cannot determine the leader of term {term}: {error}"
                ) from error
        return lease.owner if lease is not None and lease.token == term else None

    # Membership

    def live_instances(self) -> list[NodeId]:
        """Return the active nodes, including this one if it is active."""
        others = {m.node_id for m in self._members.value if m.state is NodeState.ACTIVE}
        return sorted((others | ({self._me} if self._active else set())) - {UNASSIGNED})

    def participants(self, owners: Iterable[NodeId] = ()) -> list[NodeId]:
        """Return the other nodes that a complete checkpoint requires, including draining ones.

        Pass the `owners` of the current assignment. An owner that has just crashed then fails each
        round immediately until its work is reassigned, so the watermark cannot pass events that
        must be read again. A draining node that no longer owns anything can also leave in the
        middle of a round without failing it.
        """
        owning = set(owners)
        states = {NodeState.ACTIVE} if owning else {NodeState.ACTIVE, NodeState.DRAINING}
        others = {m.node_id for m in self._members.value if m.state in states}
        return sorted((others | owning) - {self._me, UNASSIGNED})

    def assignable_instances(self) -> list[NodeId]:
        """Return the nodes that can be assigned work, sorted by ID."""
        return [node for node, _ in self.assignable_with_locality()]

    def set_self_locality(self, locality: Locality) -> None:
        """Set this node's failure domain."""
        self._locality = locality

    def assignable_with_locality(self) -> list[tuple[NodeId, Locality]]:
        """Return the assignable nodes with their localities. An unknown locality is empty."""
        domains = {m.node_id: m.failure_domain for m in self._members.value}
        found = {
            node: tuple(filter(None, domains[node].split("/")))
            for node in assignable_node_ids(self._members.value)
            if node != self._me
        }
        if self.is_candidate() and self._me != UNASSIGNED:
            found[self._me] = self._locality
        return sorted(found.items())

    def note_unresponsive(self, nodes: Iterable[NodeId]) -> None:
        """Mark nodes as unresponsive for one minute."""
        now = self._clock.elapsed()
        late = {node: since for node, since in self._unresponsive.items() if self._recent(since)}
        self._unresponsive = late | dict.fromkeys(nodes, now)

    def note_responsive(self, nodes: Iterable[NodeId]) -> None:
        """Clear the unresponsive mark of nodes."""
        for node in nodes:
            self._unresponsive.pop(node, None)

    def is_recently_unresponsive(self, node: NodeId) -> bool:
        """Return whether a node was marked unresponsive within the last minute."""
        return self._recent(self._unresponsive.get(node))

    def _recent(self, since: float | None) -> bool:
        return since is not None and self._clock.elapsed() - since < _UNRESPONSIVE_SECONDS

    # Barriers

    async def start_barrier_server(self, bind: str, advertise_host: str | None = None) -> str:
        """Serve barriers and scans on `bind`. See `BarrierCoordinator.start_server`."""
        return await self._barriers.start_server(bind, advertise_host, self._handlers)

    def connect_barriers(self, link: BarrierLink) -> BarrierListener:
        """Use a custom transport for barriers instead of the gRPC server.

        Returns:
            The listener to which the transport must deliver calls from other nodes.
        """
        self._barriers.connect(link)
        return self._barriers

    async def close(self) -> None:
        """Stop the server and close the connections to other nodes."""
        await self._barriers.close()

    async def announce_barrier(self, said: BarrierAnnouncement) -> tuple[NodeId, ...]:
        """Send an announcement to all participants. See `BarrierCoordinator.announce`."""
        return await self._barriers.announce(said)

    async def ack_barrier(self, ack: BarrierAck) -> None:
        """Respond to a Prepare."""
        await self._barriers.ack(ack)

    async def wait_for_quorum(
        self, epoch: int, expected: Collection[NodeId], deadline: float
    ) -> QuorumOutcome:
        """Wait up to `deadline` seconds for a round's outcome, and mark unresponsive nodes."""
        outcome = await self._barriers.wait_for_quorum(epoch, expected, deadline)
        if isinstance(outcome, Reached):
            self.note_responsive(outcome.acks)
        elif isinstance(outcome, TimedOut):
            self.note_responsive(outcome.got)
            self.note_unresponsive(outcome.missing)
        return outcome

    async def max_announced_epoch(self) -> tuple[int, int] | None:
        """Return the highest `(epoch, checkpoint_id)` that any live node has announced."""
        return await self._barriers.max_announced()

    async def observe_barrier(self) -> BarrierAnnouncement | None:
        """Return the newest announcement, or None if there is no leader or announcement.

        Raises:
            StoreError: See `BarrierCoordinator.observe`.
            UnreadableObject: See `BarrierCoordinator.observe`.
        """
        leader = self.current_leader()
        return None if leader is None else await self._barriers.observe(leader)

    async def wait_for_barrier(
        self, wanted: Callable[[BarrierAnnouncement], bool], timeout: float
    ) -> BarrierAnnouncement | None:
        """Wait for an announcement that satisfies `wanted`. Return None after `timeout` seconds.

        All recent rounds are examined, newest first, so a newer round cannot hide the wanted one.
        """
        if self._barriers.announcement_watch() is None:
            await self._look_at_slots()  # Poll at least once, however short the timeout is.
        looking = asyncio.ensure_future(self._keep_looking())
        try:
            rounds = await self._barriers.rounds_watch().wait_for(
                lambda rounds: any(map(wanted, rounds)), timeout
            )
        except TimeoutError:
            return None
        finally:
            looking.cancel()
        return next(filter(wanted, rounds))

    async def _keep_looking(self) -> None:
        """Poll the leader's slot until cancelled, in case a direct call was missed."""
        while True:
            await self._look_at_slots()
            called = self._barriers.announcement_watch() is not None
            await asyncio.sleep(_POLL_SECONDS_BESIDE_CALLS if called else _POLL_SECONDS)

    async def _look_at_slots(self) -> None:
        with suppress(StoreError, UnreadableObject):
            await self.observe_barrier()

    # Event time

    def cluster_min_watermark(self) -> int | None:
        """Return the minimum watermark of all sources in milliseconds, or None if unknown."""
        for said in self._barriers.rounds_watch().value:
            if said.phase in {Phase.Aligned, Phase.Commit} and said.min_watermark_ms is not None:
                self.publish_cluster_min_watermark(said.min_watermark_ms)
        return self._min_watermark_ms

    def publish_cluster_min_watermark(self, watermark_ms: int) -> None:
        """Advance the cluster watermark. A lower value is ignored."""
        if self._min_watermark_ms is None or watermark_ms > self._min_watermark_ms:
            self._min_watermark_ms = watermark_ms

    def min_watermark_after(
        self, reached: Reached, own_watermark_ms: int | None, *, idle: bool = False
    ) -> int | None:
        """Return the watermark to announce after a round, including this node's own sources.

        The watermark does not advance while any node, even one that has just joined, has not
        reported its own.
        """
        gone = {NodeState.SUSPECTED, NodeState.DRAINING, NodeState.LEFT}
        here = {m.node_id for m in self._members.value if m.state not in gone}
        untold = reached.without_watermark or here - {*reached.acks, self._me}
        if not untold and (idle or own_watermark_ms is not None):
            told = (reached.min_follower_watermark_ms, None if idle else own_watermark_ms)
            known = [watermark_ms for watermark_ms in told if watermark_ms is not None]
            if known:
                self.publish_cluster_min_watermark(min(known))
        return self.cluster_min_watermark()

    # Assignment versions

    async def announce_snapshot_version(self, version: int) -> None:
        """Publish the assignment version that this node has seen, so that others load it."""
        await self._kv.write(SNAPSHOT_VERSION_KEY, str(version))

    async def read_snapshot_version(self) -> int | None:
        """Return the newest assignment version that any live node has seen."""
        versions = _numbers(await self._kv.scan(SNAPSHOT_VERSION_KEY))
        return max((version for _, version in versions), default=None)

    async def announce_drained_version(self, version: int) -> None:
        """Publish that this node has paused the vnodes that it loses in `version`."""
        await self._kv.write(DRAINED_VERSION_KEY, str(version))

    async def read_drained_versions(self) -> list[tuple[NodeId, int]]:
        """Return the drained version that each live node has published."""
        return _numbers(await self._kv.scan(DRAINED_VERSION_KEY))

    # Scans

    def register_query_handler(self, handler: RemoteQueryHandler | StreamingQueryHandler) -> None:
        """Expose this node's tables to scans. Call it before or after the server starts."""
        self._handlers.handler = handler

    def query_client_pool(self) -> PeerChannels:
        """Return the channels to other nodes, for `remote_scan_client`."""
        return self._barriers.channels


def _numbers(slots: Iterable[tuple[NodeId, str]]) -> list[tuple[NodeId, int]]:
    """Parse the slots that hold a number, and skip the others."""
    return [(node, int(text)) for node, text in slots if text.isascii() and text.isdecimal()]
