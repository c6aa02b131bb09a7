"""Take a snapshot of the cluster: its routers, pipelines and sidecars, and any outage.

Every router is queried, because only it knows its own role and progress. Without a leader, the view
has no pipelines or sidecars, and records why.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.errors import UnavailableError
from conveyor_operations.overview.figures import seconds_of
from conveyor_operations.overview.listing import pipeline_statuses

MEMBER_TIMEOUT_S = 2.5
_RECOVER = "stop all routers, and run `conveyor-raft recover` on the most up-to-date one"


@dataclass(frozen=True, slots=True)
class Member:
    """A router, with its status response if it responded."""

    address: str
    node_id: int | None = None
    raft_address: str = ""
    answer: wire.ClusterStatusResponse | None = None
    trouble: str = ""
    clock_ahead_s: float | None = None
    """How far its clock is ahead of this machine's, or None if it does not report its clock."""

    @property
    def role(self) -> str:
        """The router's Raft role, or `unreachable`."""
        return "unreachable" if self.answer is None else self.answer.role.lower()

    @property
    def disk_obstacle(self) -> str:
        """Why the router cannot write to disk. Empty if it can, or if it did not respond."""
        return "" if self.answer is None else self.answer.disk_obstacle

    @property
    def suspicion(self) -> str:
        """Why the router does not vote, followed by a semicolon and the remedy. Empty if it
        votes.
        """
        return "" if self.answer is None else self.answer.suspicion

    @property
    def name(self) -> str:
        """The router's name for use in messages."""
        return f"router {self.node_id}" if self.node_id else f"the router at {self.address}"


@dataclass(frozen=True, slots=True)
class ClusterView:
    """A snapshot of the cluster. `trouble` says why the leader's part is missing, if it is."""

    cluster: wire.ClusterStatusResponse
    members: Sequence[Member]
    pipelines: Sequence[wire.PipelineStatusResponse]
    sidecars: Sequence[wire.Resource]
    trouble: str
    taken_at: float

    @property
    def leader(self) -> Member | None:
        """The router that reports itself as leader, with the highest term."""
        return _leading(self.members)

    @property
    def hindrance(self) -> str:
        """Why the routers cannot commit changes, or an empty string if they can."""
        answering = sum(member.answer is not None for member in self.members)
        if answering and 2 * answering <= len(self.members):
            return f"only {answering} of {len(self.members)} routers respond, which is not a quorum"
        if self.unable_to_write and 2 * (answering - len(self.unable_to_write)) <= len(
            self.members
        ):
            return "; ".join(
                f"{member.name} cannot write ({member.disk_obstacle})"
                for member in self.unable_to_write
            )
        if self.leader is None:
            voting = answering - len(self.suspects)
            if self.suspects and 2 * voting <= len(self.members):
                return (
                    f"only {voting} of {len(self.members)} routers vote, which is not a quorum; "
                    f"the disk of {_names(self.suspects)} may have lost acknowledged writes"
                )
            return self.trouble or "there is no leader"
        return ""

    @property
    def suspects(self) -> list[Member]:
        """The routers that do not vote, because their disks may have lost acknowledged writes."""
        return [member for member in self.members if member.suspicion]

    @property
    def unable_to_write(self) -> list[Member]:
        """The routers whose disks are full or unresponsive."""
        return [member for member in self.members if member.disk_obstacle]

    @property
    def remedy(self) -> str:
        """What an operator can do about the outage, or about routers that cannot write."""
        if self.leader is None and self.suspects and 2 * len(self.suspects) >= len(self.members):
            known = {member.suspicion.partition("; ")[2] for member in self.suspects} - {""}
            return f"this needs manual recovery: {'; otherwise '.join([*sorted(known), _RECOVER])}"
        if not self.unable_to_write:
            return "a majority of the routers must be running and able to reach each other"
        names = _names(self.unable_to_write)
        return f"free space on the disk of {names}, or repair it; writes then resume automatically"


def _names(members: Sequence[Member]) -> str:
    return " and of ".join(member.name for member in members)


def _leading(members: Sequence[Member]) -> Member | None:
    leaders = [m for m in members if m.answer is not None and m.role == "leader"]
    return max(leaders, key=lambda m: m.answer.term if m.answer else 0, default=None)


async def look(
    client: RouterAdminClient,
    endpoints: Sequence[str],
    namespace: str,
    pipeline: str,
    *,
    problems: bool = True,
    in_full_max: int = 0,
) -> ClusterView:
    """Query every router for its own status, and the leader for pipelines and sidecars.

    Two options make the query faster. `problems=False` omits the pipelines' problems. With more
    than `in_full_max` pipelines, their instances and positions are omitted.

    Raises:
        NotFoundError: The named pipeline does not exist.
    """
    members, (pipelines, sidecars, trouble) = await asyncio.gather(
        ask_all(client, endpoints), _ask_leader(client, namespace, pipeline, problems, in_full_max)
    )
    if _leading(members) is None and not trouble:
        members = await ask_all(client, endpoints)  # A leader was elected in the meantime.
    return view_of(members, pipelines, sidecars, trouble)


def require_available(view: ClusterView) -> None:
    """Raise `UnavailableError` if the routers have no quorum or the leader did not respond."""
    if view.hindrance:
        raise UnavailableError("the routers cannot commit any changes at the moment", view.remedy)
    if view.trouble:
        raise UnavailableError(
            f"the state of pipelines and sidecars is unknown: {view.trouble}",
            "retry, or increase --timeout",
        )


def view_of(
    members: Sequence[Member],
    pipelines: Sequence[wire.PipelineStatusResponse] = (),
    sidecars: Sequence[wire.Resource] = (),
    trouble: str = "",
) -> ClusterView:
    """Build a view from responses. Cluster facts come from the leader, or the newest member."""
    answers = [member.answer for member in members if member.answer is not None]
    leader = _leading(members)
    newest = max(answers, key=lambda a: (a.term, a.applied_index), default=None)
    cluster = leader.answer if leader is not None else newest
    return ClusterView(
        cluster or wire.ClusterStatusResponse(), members, pipelines, sidecars, trouble, time.time()
    )


async def _ask_leader(
    client: RouterAdminClient, namespace: str, pipeline: str, problems: bool, in_full_max: int
) -> tuple[Sequence[wire.PipelineStatusResponse], Sequence[wire.Resource], str]:
    """Return the pipelines and sidecars, and the error message if the leader did not list them."""
    pipelines: Sequence[wire.PipelineStatusResponse] = ()
    sidecars: Sequence[wire.Resource] = ()
    try:
        pipelines = await pipeline_statuses(
            client, namespace, pipeline, problems=problems, in_full_max=in_full_max
        )
        sidecars = (await client.list("Sidecar", namespace=namespace)).resources
    except NotFoundError:
        raise
    except ControlError as error:
        return pipelines, sidecars, error.message
    return pipelines, sidecars, ""


async def ask_all(client: RouterAdminClient, endpoints: Sequence[str]) -> list[Member]:
    """Query every member that the first responding router names, or else the given addresses."""
    asked = await asyncio.gather(*(_ask(client, Member(address)) for address in endpoints))
    known = next((member.answer for member in asked if member.answer is not None), None)
    if known is None:
        return list(asked)
    if not known.members:  # The cluster is still forming.
        return list(asked)
    answered = {member.node_id: member for member in asked if member.answer is not None}
    named = [
        replace(
            answered.get(one.node_id, Member("")),
            address=one.client_address,
            node_id=one.node_id,
            raft_address=one.raft_address,
        )
        for one in known.members
    ]
    return list(await asyncio.gather(*(_ask(client, member) for member in named)))


async def _ask(client: RouterAdminClient, member: Member) -> Member:
    """Query a member's status, unless it has already responded."""
    if member.answer is not None:
        return member
    if not member.address:
        return replace(member, trouble="its client address is not known yet")
    try:
        async with asyncio.timeout(MEMBER_TIMEOUT_S):
            asked_at = time.time()
            answer = await client.cluster_status(endpoint=member.address)
            ahead_s = None
            if answer.HasField("clock"):
                ahead_s = answer.clock.ToMilliseconds() / 1000 - (asked_at + time.time()) / 2
            return replace(member, node_id=answer.node_id, answer=answer, clock_ahead_s=ahead_s)
    except ControlError as error:
        return replace(member, trouble=error.message)
    except TimeoutError:
        return replace(member, trouble=f"no response within {MEMBER_TIMEOUT_S:g} s")


def dashboard_url(router: wire.ClusterStatusResponse) -> str:
    """Return the URL of a router's dashboard, or an empty string if it has none."""
    address = router.dashboard_address
    return router.dashboard_url or (address and f"http://{address}/")


def told_tables(view: ClusterView) -> dict[str, wire.ToldTable]:
    """Return, for each sidecar, the latest routing table confirmation that any router sent."""
    told = [one for member in view.members if member.answer for one in member.answer.told_tables]
    told.sort(key=lambda one: (one.sidecar_id, one.at.ToNanoseconds()))
    return {one.sidecar_id: one for one in told}


def incomplete_since(status: wire.PipelineStatusResponse, now: float | None = None) -> str:
    """Return the local time since which the counters are complete; empty if they always were.

    The date is omitted if it is the same as that of `now`.
    """
    since = seconds_of(status.counters_since)
    if status.counters_complete or since is None:
        return ""
    moment = datetime.fromtimestamp(since).astimezone()
    today = None if now is None else datetime.fromtimestamp(now).astimezone().date()
    return moment.strftime("%H:%M:%S" if moment.date() == today else "%Y-%m-%d %H:%M:%S")


def uncommitted(status: wire.PipelineStatusResponse) -> int:
    """Count the acknowledged records that may be read again, as their position is uncommitted."""
    return sum(stage.total.uncommitted for stage in status.stages)
