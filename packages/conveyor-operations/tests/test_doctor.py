"""`conveyor doctor`: each finding has a cause, and a healthy cluster has none."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.registry_pb2 import SERVICE_HEALTH_HEALTHY, SERVICE_HEALTH_UNHEALTHY
from conveyor_grpc.wire.sidecar_pb2 import Sidecar, Validity, Vitals
from conveyor_operations.doctor.checks import Severity, examined
from conveyor_operations.overview.cluster import ClusterView, Member, ask_all

NOW = 1_700_000_000
HOUR, DAY = 3600, 86_400
LEASE, HEARTBEAT = "registry.sidecar_lease_secs", "heartbeat_interval_secs"
MESSAGES = "data_plane.max_message_size"


def valid(left_s: int, life_s: int) -> Validity:
    return Validity(begins_s=NOW + left_s - life_s, ends_s=NOW + left_s)


def vitals(**said: Any) -> Vitals:
    well = {
        "disk_bytes": 100 << 30,
        "disk_free_bytes": 50 << 30,
        "certificate": valid(60 * HOUR, 72 * HOUR),
        "authority": valid(900 * DAY, 3650 * DAY),
        "settings": {HEARTBEAT: "5", MESSAGES: "16777216"},
    }
    return Vitals(**(well | said))


def router(number: int, ahead_s: float = 0.0, **said: Any) -> Member:
    role = "leader" if number == 1 else "follower"
    well = {
        "node_id": number,
        "role": role,
        "version": "1.0",
        "disk_bytes": 100 << 30,
        "disk_free_bytes": 50 << 30,
        "certificate_expires": Timestamp(seconds=NOW + 60 * 3600),
        "authority": valid(900 * DAY, 3650 * DAY),
        "settings": {LEASE: "15", "backup.url": "s3://backups"},
    }
    answer = wire.ClusterStatusResponse(**(well | said))
    return Member(f"10.0.0.{number}:50051", number, answer=answer, clock_ahead_s=ahead_s)


def view(*members: Member, sidecar: dict[str, Any] | None = None) -> ClusterView:
    three = [next((one for one in members if one.node_id == n), router(n)) for n in (1, 2, 3)]
    leader = three[0].answer or wire.ClusterStatusResponse()
    return ClusterView(leader, three, [], [pod(**(sidecar or {}))], "", float(NOW))


def pod(name: str = "pod-a", **said: Any) -> wire.Resource:
    well = {
        "sidecar_id": name,
        "namespace": "shop",
        "endpoint": f"{name}:9091",
        "version": "1.0",
        "health": SERVICE_HEALTH_HEALTHY,
        "vitals": vitals(),
    }
    return wire.Resource(kind="Sidecar", sidecar=Sidecar(**(well | said)))


def test_a_healthy_cluster_has_no_findings() -> None:
    """A cluster on an earlier release, which reports less, has none either."""
    assert examined(view()) == []
    old = replace(router(2), answer=wire.ClusterStatusResponse(node_id=2, role="follower"))
    assert examined(view(replace(old, clock_ahead_s=None))) == []
    assert examined(replace(view(), sidecars=[pod(), pod("old", vitals=None, version="")])) == []


@pytest.mark.parametrize(
    ("member", "severity", "words"),
    [
        (replace(router(3), answer=None, trouble="refused"), "error", "does not respond: refused"),
        (router(3, disk_free_bytes=2 << 30), "warning", "has 2.0 GiB left, 2%"),
        (router(3, disk_obstacle="it is full"), "error", "cannot write: it is full"),
        (router(3, flush_ms=1200), "warning", "its disk is slow: a durable write takes 1.2 s"),
        (router(3, suspicion="it was copied; wait"), "error", "does not vote: it was copied"),
        (router(3, version="0.9"), "warning", "run different releases: 0.9, 1.0"),
        (router(3, network_trusted=True), "warning", "anyone who can reach it has full access"),
        (router(3, ahead_s=7), "warning", "the clock is 7 s ahead of that of router 1"),
        (router(3, ahead_s=-900), "error", "the clock is 900 s ahead of that of router 3"),
        (
            router(3, certificate_expires=Timestamp(seconds=NOW + 3600)),
            "error",
            "its certificate expires in 1 hours",
        ),
        (
            router(3, authority=valid(60 * DAY, 3650 * DAY)),
            "warning",
            "authority expires in 60.0 d",
        ),
        (router(3, settings={LEASE: "30"}), "warning", "is 30 on router 3; 15 on router 1, rou"),
        (router(3, settings={"backup.url": ""}), "warning", "backup.url is not set on router 3"),
        (router(3, settings={"cluster.accept_copied_data": "true"}), "warning", "is still set"),
    ],
)
def test_what_is_wrong_with_a_router_is_found(member: Member, severity: str, words: str) -> None:
    """Each problem is reported once, with a remedy."""
    (found,) = examined(view(member))
    assert found.severity == severity
    assert words in found.problem
    assert found.remedy


@pytest.mark.asyncio
async def test_the_clock_of_a_router_whose_address_was_given_counts() -> None:
    """That router is queried once, and it names the others."""

    class Routers:
        async def cluster_status(self, endpoint: str) -> wire.ClusterStatusResponse:
            number = int(endpoint[-1])
            clock = Timestamp(seconds=int(time.time()) + 3600 * (number == 1))
            members = [wire.Member(node_id=n, client_address=f"router-{n}") for n in (1, 2)]
            return wire.ClusterStatusResponse(node_id=number, clock=clock, members=members)

    members = await ask_all(Routers(), ["router-1"])
    ahead = [round((member.clock_ahead_s or 0.0) / 3600) for member in members]
    assert ahead == [1, 0]


def test_what_is_wrong_with_a_sidecar_is_found() -> None:
    """Errors come first."""
    lost = {
        "health": SERVICE_HEALTH_UNHEALTHY,
        "health_reason": "silent for 20 s",
        "endpoint": "127.0.0.1:9091",
    }
    first, second = examined(view(sidecar=lost))
    assert (first.severity, first.subject) == (Severity.ERROR, "sidecar pod-a")
    assert "silent for 20 s" in first.problem
    assert "reachable only from its own machine" in second.problem


def test_an_even_number_of_routers_is_no_gain() -> None:
    """A single router on a network is also a risk."""
    whole = view()
    two = replace(whole, members=whole.members[:2])
    assert "2 routers tolerate no more failures than 1" in examined(two)[0].problem
    one = replace(whole, members=whole.members[:1])
    assert "there is only one router" in examined(one)[0].problem


@pytest.mark.parametrize(
    ("said", "severity", "words"),
    [
        ({"clock_ahead_s": 7.0}, "warning", "the clock is 7 s ahead of that of router 1"),
        ({"clock_ahead_s": -900.0}, "error", "the clock is 900 s behind that of router 1"),
        ({"vitals": vitals(disk_free_bytes=2 << 30)}, "warning", "has 2.0 GiB left, 2%"),
        ({"vitals": vitals(disk_free_bytes=0)}, "error", "its disk is full"),
        (
            {"vitals": vitals(certificate=valid(30 * HOUR, 72 * HOUR))},
            "error",
            "expires in 30 hours",
        ),
        ({"vitals": vitals(certificate=valid(5 * HOUR, DAY))}, "error", "expires in 5 hours"),
        ({"vitals": vitals(settings={HEARTBEAT: "10"})}, "warning", "10 s is too infrequent for a"),
        ({"vitals": vitals(settings={HEARTBEAT: "20"})}, "error", "for a lease of 15 s"),
        ({"version": "1.10.0"}, "warning", "release 1.10.0 is newer than the routers' 1.0"),
        ({"version": "0.9.3"}, "warning", "release 0.9.3 is older than the routers' 1.0"),
    ],
)
def test_what_a_sidecar_tells_is_judged(said: dict[str, Any], severity: str, words: str) -> None:
    """Each problem is reported once, with a remedy."""
    (found,) = examined(view(sidecar=said))
    assert (found.severity, found.subject) == (severity, "sidecar pod-a")
    assert words in found.problem
    assert found.remedy


@pytest.mark.parametrize(
    "said",
    [
        {"clock_ahead_s": 4.0, "clock_error_s": 4.0},
        {"vitals": vitals(certificate=valid(HOUR // 2, HOUR), authority=valid(4 * HOUR, DAY))},
        {"vitals": vitals(settings={HEARTBEAT: "often"})},
        {"vitals": Vitals()},
        {"version": "1.0.7"},
        {"worker_of": "pod", "clock_ahead_s": 60.0, "vitals": vitals(disk_free_bytes=0)},
    ],
    ids=["slow network", "short lives", "no number", "nothing known", "patch", "further process"],
)
def test_what_only_looks_wrong_with_a_sidecar_is_no_finding(said: dict[str, Any]) -> None:
    """False alarms teach users to ignore findings."""
    assert examined(view(sidecar=said)) == []


def test_a_wrong_clock_of_the_leader_is_not_blamed_on_sidecars() -> None:
    """The sidecars' clocks are measured against the leader's, so they all appear skewed."""
    (found,) = examined(view(router(1, ahead_s=HOUR), sidecar={"clock_ahead_s": -HOUR}))
    assert found.subject == "router 1"


def test_an_authority_that_ends_is_one_finding_for_a_thousand_sidecars() -> None:
    """Their certificates expire with it, and renewing them would not help."""
    ending = valid(DAY, 3650 * DAY)
    told = vitals(authority=ending, certificate=valid(DAY, 72 * HOUR))
    routers = [router(number, authority=ending) for number in (1, 2, 3)]
    pods = [pod(f"p{number}", vitals=told) for number in range(1_000)]
    (found,) = examined(replace(view(*routers), sidecars=pods))
    assert found.subject == "router 1, router 2, router 3, sidecar p0, sidecar p1 and 998 more"
    assert (found.severity, found.remedy[:10]) == (Severity.ERROR, "replace it")


def test_settings_of_sidecars_are_compared_within_their_namespace() -> None:
    """No edge crosses namespaces, and heartbeat intervals may differ."""
    other = vitals(settings={HEARTBEAT: "1", MESSAGES: "65536"})
    pods = [pod("a"), pod("b"), pod("c", vitals=other, namespace="mail")]
    assert examined(replace(view(), sidecars=pods)) == []
    (found,) = examined(replace(view(), sidecars=[*pods, pod("d", vitals=other)]))
    assert found.subject == "the sidecars of namespace shop"
    assert found.problem == f"{MESSAGES} is 65536 on sidecar d; 16777216 on sidecar a, sidecar b"


def test_two_sidecars_at_one_address_are_found() -> None:
    """One of them gets no records."""
    (found,) = examined(replace(view(), sidecars=[pod("a"), pod("b", endpoint="a:9091")]))
    assert (found.subject, found.problem[-15:]) == ("sidecar a, sidecar b", "address, a:9091")


def test_what_could_not_be_checked_is_a_finding() -> None:
    (silent,) = examined(view(sidecar={"last_heartbeat": Timestamp(seconds=NOW - 12)}))
    assert silent.problem == "has not reported for 12s, so its state is unknown"
    assert examined(view(sidecar={"last_heartbeat": Timestamp(seconds=NOW - 5)})) == []
    (unlisted,) = examined(replace(view(), sidecars=[], trouble="deadline exceeded"))
    assert (unlisted.severity, "were not checked" in unlisted.problem) == ("error", True)
