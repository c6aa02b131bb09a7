"""One look at a cluster: its routers, pipelines and sidecars, and what hinders them.

The routers are asked one by one, because each knows its own role and how far it has come; what
only a leader knows is left out when none leads, and the view says so.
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
_RECOVER = "stop all routers, and `conveyor-raft recover` the one that has the most"


@dataclass(frozen=True, slots=True)
class Member:
    """A router, and what it says of itself if it answers."""

    address: str
    node_id: int | None = None
    raft_address: str = ""
    answer: wire.ClusterStatusResponse | None = None
    trouble: str = ""
    clock_ahead_s: float | None = None
    """By how much its clock is before this machine's; None: it does not tell."""

    @property
    def role(self) -> str:
        """Its role, or that it does not answer."""
        return "unreachable" if self.answer is None else self.answer.role.lower()

    @property
    def disk_obstacle(self) -> str:
        """Why it cannot write at the moment; empty if it can, or does not answer."""
        return "" if self.answer is None else self.answer.disk_obstacle

    @property
    def suspicion(self) -> str:
        """Why it votes for nobody, and after a semicolon what to do; empty if it votes."""
        return "" if self.answer is None else self.answer.suspicion

    @property
    def name(self) -> str:
        """How it is called in sentences."""
        return f"router {self.node_id}" if self.node_id else f"the router at {self.address}"


@dataclass(frozen=True, slots=True)
class ClusterView:
    """One look at a cluster."""

    cluster: wire.ClusterStatusResponse
    members: Sequence[Member]
    pipelines: Sequence[wire.PipelineStatusResponse]
    sidecars: Sequence[wire.Resource]
    trouble: str
    taken_at: float

    @property
    def leader(self) -> Member | None:
        """The router that leads, by its own word."""
        return _leading(self.members)

    @property
    def hindrance(self) -> str:
        """Why nothing can be agreed on now; empty if it can."""
        answering = sum(member.answer is not None for member in self.members)
        if answering and 2 * answering <= len(self.members):
            return f"only {answering} of {len(self.members)} routers answer, which is no majority"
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
                    f"only {voting} of {len(self.members)} routers vote, which is no majority; the"
                    f" disk of {_names(self.suspects)} may have lost what it promised"
                )
            return self.trouble or "no router leads"
        return ""

    @property
    def suspects(self) -> list[Member]:
        """The routers that vote for nobody, because they may have lost what they promised."""
        return [member for member in self.members if member.suspicion]

    @property
    def unable_to_write(self) -> list[Member]:
        """The routers whose disk is full, or does not answer."""
        return [member for member in self.members if member.disk_obstacle]

    @property
    def remedy(self) -> str:
        """What an operator can do about the hindrance, or about routers that cannot write."""
        if self.leader is None and self.suspects and 2 * len(self.suspects) >= len(self.members):
            known = {member.suspicion.partition("; ")[2] for member in self.suspects} - {""}
            return f"this does not heal by itself: {'; else '.join([*sorted(known), _RECOVER])}"
        if not self.unable_to_write:
            return "a majority of the routers must run and reach each other"
        names = _names(self.unable_to_write)
        return f"free space on the disk of {names}, or mend it; it then goes on by itself"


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
    """Ask all routers for themselves and the leader for the rest.

    What is not shown of pipelines can be left out, which is quicker: their `problems`, and with
    more pipelines than `in_full_max` their instances and positions.

    Raises:
        NotFoundError: the pipeline that was named does not exist.
    """
    members, (pipelines, sidecars, trouble) = await asyncio.gather(
        ask_all(client, endpoints), _ask_leader(client, namespace, pipeline, problems, in_full_max)
    )
    if _leading(members) is None and not trouble:
        members = await ask_all(client, endpoints)  # one was elected while the leader was asked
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
    """Put together what was just asked: the cluster is as its leader sees it, else the newest."""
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
    """Return pipelines and sidecars, or why the leader tells nothing of them."""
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
    """Ask the members that the first router to answer names, else the given addresses."""
    asked = await asyncio.gather(*(_ask(client, Member(address)) for address in endpoints))
    known = next((member.answer for member in asked if member.answer is not None), None)
    if known is None:
        return list(asked)
    if not known.members:  # the cluster is being formed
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
    """The member with its answer; one that has answered already is not asked again."""
    if member.answer is not None:
        return member
    if not member.address:
        return replace(member, trouble="no client address is known of it yet")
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
        return replace(member, trouble=f"no answer within {MEMBER_TIMEOUT_S:g} s")


def dashboard_url(router: wire.ClusterStatusResponse) -> str:
    """Return where browsers find a router's dashboard; empty if it has none."""
    address = router.dashboard_address
    return router.dashboard_url or (address and f"http://{address}/")


def told_tables(view: ClusterView) -> dict[str, wire.ToldTable]:
    """The last that any router told each sidecar of its table."""
    told = [one for member in view.members if member.answer for one in member.answer.told_tables]
    told.sort(key=lambda one: (one.sidecar_id, one.at.ToNanoseconds()))
    return {one.sidecar_id: one for one in told}


def incomplete_since(status: wire.PipelineStatusResponse, now: float | None = None) -> str:
    """From when on everything is in the counters, in local time; empty: it always was.

    The date is left out if it is that of `now`.
    """
    since = seconds_of(status.counters_since)
    if status.counters_complete or since is None:
        return ""
    moment = datetime.fromtimestamp(since).astimezone()
    today = None if now is None else datetime.fromtimestamp(now).astimezone().date()
    return moment.strftime("%H:%M:%S" if moment.date() == today else "%Y-%m-%d %H:%M:%S")


def uncommitted(status: wire.PipelineStatusResponse) -> int:
    """How many records have ended and may be read again, as their position is not committed."""
    return sum(stage.total.uncommitted for stage in status.stages)
