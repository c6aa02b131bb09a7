"""The checks of `conveyor doctor`: pure rules over what routers and sidecars report.

Each finding has a subject, a problem and a remedy. A rule finds nothing if an older release does
not report the data that it needs. Identical findings for several processes are merged.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from conveyor_config import is_loopback
from conveyor_grpc.wire.admin_pb2 import ClusterStatusResponse
from conveyor_grpc.wire.registry_pb2 import SERVICE_HEALTH_HEALTHY, SERVICE_HEALTH_UNSPECIFIED
from conveyor_grpc.wire.sidecar_pb2 import Sidecar, Validity, Vitals
from conveyor_operations.overview.cluster import ClusterView, Member
from conveyor_operations.overview.figures import age, seconds_of, typed_name
from conveyor_operations.overview.silence import SILENT_SHARE, silence_sentence
from conveyor_operations.overview.why import explain

CLOCKS_APART_S, CLOCKS_TOO_FAR_S = 2.0, 240.0
"""The clock skew that is a warning, and the skew at which certificate checks start to fail."""
DISK_SHARE_MIN, DISK_BYTES_MIN = 0.1, 1 << 30
DISK_FULL_BYTES = 1 << 20
FLUSH_MS = 500
"""A flush that takes longer than this is slow, even on a busy machine."""
CERTIFICATE_S = 36 * 3600
"""Certificates are renewed two days before they expire. With this little left, renewal failed."""
SHORT_LIFE_SHARE = 0.25
"""The threshold for short-lived certificates, as a share of their lifetime."""
DAY_S = 86_400
AUTHORITY_S, AUTHORITY_URGENT_S = 90 * DAY_S, 7 * DAY_S
"""The notice before a certificate authority expires. Replacing it takes four days."""
AUTHORITY_SHARE = 0.1
"""The notice for a short-lived authority, as a share of its lifetime."""
NAMED_MAX = 5
KEEP_TIME = "synchronize both clocks, for example with chrony or systemd-timesyncd"
HEARTBEAT, LEASE = "heartbeat_interval_secs", "registry.sidecar_lease_secs"
COPIED_DATA = "cluster.accept_copied_data"


class Severity(StrEnum):
    """How urgent a finding is. An `ERROR` needs prompt action."""

    ERROR = "error"
    WARNING = "warning"


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that `doctor` found.

    Attributes:
        severity: How urgent the problem is.
        subject: The affected routers, sidecars, pipeline or transform.
        problem: A description of the problem.
        remedy: What to do about it.
    """

    severity: Severity
    subject: str
    problem: str
    remedy: str


def examined(view: ClusterView) -> list[Finding]:
    """Return all findings, errors first."""
    members = view.members
    sidecars = [one.sidecar for one in view.sidecars]
    found = [
        *_agreement(view),
        *(finding for member in members for finding in _router(member, view.taken_at)),
        *_clocks(members),
        *_versions(members, sidecars),
        *(finding for one in sidecars for finding in _sidecar(one, members)),
        *_together(_silent(view, sidecars)),
        *_pipelines(view),
        *_shared_addresses(sidecars),
        *_settings(view, sidecars),
        *_together(_authorities(members, sidecars, view.taken_at)),
        *_together(_releases_apart(members, sidecars)),
        *_together(finding for one in sidecars for finding in _vitals(one, view)),
    ]
    return sorted(found, key=lambda one: one.severity)  # "error" sorts before "warning".


def _agreement(view: ClusterView) -> Iterator[Finding]:
    """Check that the routers have a quorum and can tolerate a failure."""
    if view.hindrance:
        yield Finding(Severity.ERROR, "the routers", view.hindrance, view.remedy)
    elif view.trouble:
        what = f"were not checked, because the leader did not list them: {view.trouble}"
        yield Finding(
            Severity.ERROR, "sidecars and pipelines", what, "retry, or increase --timeout"
        )
    count = len(view.members)
    if count == 1 and not is_loopback(view.members[0].address):
        what = "there is only one router, so no changes can be committed while it is down"
        move = "add two routers with `conveyor token create --router` and `conveyor-router --join`"
        yield Finding(Severity.WARNING, "the routers", what, move)
    elif count > 1 and count % 2 == 0:
        what = f"{count} routers tolerate no more failures than {count - 1}"
        yield Finding(Severity.WARNING, "the routers", what, "add or remove one router")


def _router(member: Member, now: float) -> Iterator[Finding]:
    answer = member.answer
    if answer is None:
        move = "start it, or replace it with `conveyor raft members --add` and `--remove`"
        yield Finding(Severity.ERROR, member.name, f"does not respond: {member.trouble}", move)
        return
    if member.disk_obstacle:
        what = f"cannot write: {member.disk_obstacle}"
        yield Finding(
            Severity.ERROR, member.name, what, "free space on its disk, or repair the disk"
        )
    elif answer.flush_ms > FLUSH_MS:
        what = f"its disk is slow: a durable write takes {answer.flush_ms / 1000:.1f} s"
        move = "check for other load on the disk, or move the data directory to a faster one"
        yield Finding(Severity.WARNING, member.name, what, move)
    if member.suspicion:
        reason, _, move = member.suspicion.partition("; ")
        yield Finding(Severity.ERROR, member.name, f"does not vote: {reason}", move)
    vitals = _vitals_of(answer)
    if what := _little_room(vitals):
        move = "free some space: the router stops writing when the disk is full"
        yield Finding(Severity.WARNING, member.name, what, move)
    yield from _certificate(member.name, vitals, now)
    if answer.settings.get(COPIED_DATA) == "true":
        what = (
            f"{COPIED_DATA} is still set, so the router would vote from any copy of a data "
            "directory"
        )
        yield Finding(Severity.WARNING, member.name, what, "restart it without that setting")
    if answer.network_trusted and not is_loopback(member.address):
        what = "anyone who can reach it has full access (CONVEYOR_INSECURE=true)"
        move = "secure the cluster (docs/security.md), or restrict access to its network"
        yield Finding(Severity.WARNING, member.name, what, move)


def _vitals_of(router: ClusterStatusResponse) -> Vitals:
    """Return a router's disk and certificate data in the form that sidecars report."""
    vitals = Vitals(disk_free_bytes=router.disk_free_bytes, disk_bytes=router.disk_bytes)
    if router.HasField("certificate_expires"):
        vitals.certificate.begins_s = router.certificate_begins.seconds
        vitals.certificate.ends_s = router.certificate_expires.seconds
    if router.HasField("authority"):
        vitals.authority.CopyFrom(router.authority)
    return vitals


def _little_room(vitals: Vitals) -> str:
    """Describe low disk space. Return an empty string if there is enough or it is unknown."""
    free, size = vitals.disk_free_bytes, vitals.disk_bytes
    if size and (free < DISK_BYTES_MIN or free < DISK_SHARE_MIN * size):
        return f"its disk has {free / (1 << 30):.1f} GiB left, {free / size:.0%}"
    return ""


def _certificate(about: str, vitals: Vitals, now: float) -> Iterator[Finding]:
    """Check that a certificate was renewed in time, unless its authority limits its lifetime."""
    own = vitals.certificate
    if not vitals.HasField("certificate") or own.ends_s == vitals.authority.ends_s:
        return
    life_s, left_s = own.ends_s - own.begins_s, own.ends_s - now
    if left_s < (CERTIFICATE_S if life_s >= 2 * CERTIFICATE_S else SHORT_LIFE_SHARE * life_s):
        what = (
            f"its certificate expires in {max(0, left_s) / 3600:.0f} hours and has not been renewed"
        )
        move = "see its log; if certificates are issued externally, check the tool that renews them"
        yield Finding(Severity.ERROR, about, what, move)


def _authorities(
    members: Sequence[Member], sidecars: Sequence[Sidecar], now: float
) -> Iterator[Finding]:
    """Check whether a certificate authority expires soon, along with all its certificates."""
    known: list[tuple[str, Validity]] = [
        *((one.name, one.answer.authority) for one in members if one.answer is not None),
        *((_name(one), one.vitals.authority) for one in sidecars),
    ]
    for about, authority in known:
        left_s = authority.ends_s - now
        soon_s = min(AUTHORITY_S, AUTHORITY_SHARE * (authority.ends_s - authority.begins_s))
        if authority.ends_s and left_s < soon_s:
            severity = Severity.ERROR if left_s < AUTHORITY_URGENT_S else Severity.WARNING
            days = max(0, left_s) / DAY_S
            what = (
                f"the certificate authority expires in {days:.1f} days, and all certificates with "
                "it"
            )
            move = "replace it, which takes four days (see docs/security.md)"
            yield Finding(severity, about, what, move)


def _clocks(members: Sequence[Member]) -> Iterator[Finding]:
    """Check the clock skew between the routers and this machine."""
    ahead = {one.name: one.clock_ahead_s for one in members if one.clock_ahead_s is not None}
    if not ahead:
        return
    ahead["this machine"] = 0.0
    first, last = min(ahead, key=ahead.__getitem__), max(ahead, key=ahead.__getitem__)
    apart_s = ahead[last] - ahead[first]
    if apart_s > CLOCKS_APART_S:
        severity = Severity.ERROR if apart_s > CLOCKS_TOO_FAR_S else Severity.WARNING
        what = f"the clock is {apart_s:.0f} s ahead of that of {first}"
        yield Finding(severity, last, what, KEEP_TIME)


def _versions(members: Sequence[Member], sidecars: Iterable[Sidecar]) -> Iterator[Finding]:
    """Check for an unfinished upgrade."""
    releases = {one.answer.version for one in members if one.answer is not None} - {""}
    others = {one.version for one in sidecars} - {""}
    for about, known in (("the routers", releases), ("the sidecars", others)):
        if len(known) > 1:
            what = f"run different releases: {', '.join(sorted(known))}"
            yield Finding(Severity.WARNING, about, what, "finish the upgrade")


def _releases_apart(members: Sequence[Member], sidecars: Iterable[Sidecar]) -> Iterator[Finding]:
    """Check for sidecars on an older or newer minor release than all routers."""
    routers = {_series(one.answer.version) for one in members if one.answer is not None} - {()}
    for one in sidecars:
        series = _series(one.version)
        if not routers or not series or min(routers) <= series <= max(routers):
            continue
        if series > max(routers):
            what = f"release {one.version} is newer than the routers' {_dotted(max(routers))}"
            move = "upgrade the routers first: new features do not work until they are upgraded"
        else:
            what = f"release {one.version} is older than the routers' {_dotted(min(routers))}"
            move = "finish the upgrade before you use new features in manifests"
        yield Finding(Severity.WARNING, _name(one), what, move)


def _series(version: str) -> tuple[int, ...]:
    """Return the major and minor version, or an empty tuple for another version format."""
    found = re.match(r"([0-9]{1,9})\.([0-9]{1,9})", version)
    return () if found is None else tuple(map(int, found.groups()))


def _dotted(series: tuple[int, ...]) -> str:
    return ".".join(map(str, series))


def _settings(view: ClusterView, sidecars: Sequence[Sidecar]) -> Iterator[Finding]:
    """Check settings that must match across all routers, or across a namespace's sidecars."""
    routers = {one.name: one.answer.settings for one in view.members if one.answer is not None}
    move = "use the same value everywhere, or behaviour depends on which router leads or responds"
    for what in _differences(routers, but=COPIED_DATA):
        yield Finding(Severity.WARNING, "the routers", what, move)
    namespaces: defaultdict[str, dict[str, Mapping[str, str]]] = defaultdict(dict)
    for one in sidecars:
        namespaces[one.namespace][_name(one)] = one.vitals.settings
    move = "use the same value everywhere: both ends of an edge depend on it"
    for namespace, told in namespaces.items():
        for what in _differences(told, but=HEARTBEAT):
            yield Finding(Severity.WARNING, f"the sidecars of namespace {namespace}", what, move)


def _differences(told: Mapping[str, Mapping[str, str]], but: str) -> Iterator[str]:
    """Describe each setting that has several values. Unreported settings are ignored."""
    values: defaultdict[str, defaultdict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for name, settings in told.items():
        for key, value in settings.items():
            values[key][value].append(name)
    for key, holders in sorted(values.items()):
        if len(holders) > 1 and key != but:
            rare = sorted(holders.items(), key=lambda one: len(one[1]))[:NAMED_MAX]
            said = (f"{value or 'not set'} on {_listed(names)}" for value, names in rare)
            yield f"{key} is {'; '.join(said)}"


def _silent(view: ClusterView, sidecars: Iterable[Sidecar]) -> Iterator[Finding]:
    """Find sidecars that have missed heartbeats but count as healthy until their lease expires."""
    ahead_s = (view.leader.clock_ahead_s if view.leader else None) or 0.0
    limit_s = SILENT_SHARE * _number(view.cluster.settings, LEASE)
    for one in sidecars:
        heard_s = seconds_of(one.last_heartbeat)
        if not limit_s or heard_s is None or one.health != SERVICE_HEALTH_HEALTHY:
            continue
        if (silent_s := view.taken_at + ahead_s - heard_s) > limit_s:
            what = f"has not reported for {age(silent_s)}, so its state is unknown"
            move = "check that it is running and can reach the routers"
            yield Finding(Severity.ERROR, _name(one), what, move)


def _pipelines(view: ClusterView) -> Iterator[Finding]:
    """Find pipelines that cannot run or are blocked, and dead letters that are inaccessible."""
    for status in view.pipelines:
        about, found = f"pipeline {status.pipeline}", explain(status)
        if found.blocks or status.summary.phase in ("Pending", "Failed"):
            move = f"`conveyor why {typed_name(status.pipeline)}` shows the details"
            yield Finding(Severity.WARNING, about, found.sentence, move)
        for one in status.silent_sidecars:
            if one.removed:
                what, _, move = silence_sentence(one).partition("; ")
                yield Finding(Severity.WARNING, about, what, move)


def _shared_addresses(sidecars: Iterable[Sidecar]) -> Iterator[Finding]:
    """Find healthy sidecars that advertise the same address."""
    holders: defaultdict[str, list[str]] = defaultdict(list)
    for one in sidecars:
        if one.health == SERVICE_HEALTH_HEALTHY and not is_loopback(one.endpoint):
            holders[one.endpoint].append(_name(one))
    for endpoint, names in holders.items():
        if len(names) > 1:
            what = f"they advertise the same address, {endpoint}"
            move = "give each its own ADVERTISE_ADDRESS or GRPC_PORT, unless one has just exited"
            yield Finding(Severity.WARNING, _listed(names), what, move)


def _vitals(one: Sidecar, view: ClusterView) -> Iterator[Finding]:
    """Check a sidecar's certificate, disk, clock and heartbeat, if it has reported them."""
    if not one.HasField("vitals"):
        return
    about, vitals = _name(one), one.vitals
    yield from _certificate(about, vitals, view.taken_at)
    if one.worker_of:  # A worker shares everything else with the main process.
        return
    if vitals.disk_bytes and vitals.disk_free_bytes < DISK_FULL_BYTES:
        move = "free some space: stages that dead-letter or spill records are blocked until then"
        yield Finding(Severity.ERROR, about, "its disk is full", move)
    elif what := _little_room(vitals):
        move = (
            "free some space: stages that dead-letter or spill records block when the disk is full"
        )
        yield Finding(Severity.WARNING, about, what, move)
    yield from _sidecar_clock(one, view)
    interval_s, lease_s = _number(vitals.settings, HEARTBEAT), _number(view.cluster.settings, LEASE)
    if lease_s and 2 * interval_s > lease_s:
        severity = Severity.ERROR if interval_s >= lease_s else Severity.WARNING
        what = f"a heartbeat every {interval_s:g} s is too infrequent for a lease of {lease_s:g} s"
        move = f"set HEARTBEAT_INTERVAL_SECS to {lease_s / 3:g}, or increase {LEASE} on the routers"
        yield Finding(severity, about, what, move)


def _sidecar_clock(one: Sidecar, view: ClusterView) -> Iterator[Finding]:
    """Check whether a sidecar's clock differs from every router's and from this machine's."""
    leader = view.leader
    if leader is None or leader.clock_ahead_s is None:
        return
    others = [each.clock_ahead_s for each in view.members if each.clock_ahead_s is not None]
    ahead_s = leader.clock_ahead_s + one.clock_ahead_s
    apart_s = min(abs(ahead_s - other) for other in (0.0, *others)) - one.clock_error_s
    if apart_s > CLOCKS_APART_S:
        severity = Severity.ERROR if apart_s > CLOCKS_TOO_FAR_S else Severity.WARNING
        side = "ahead of" if one.clock_ahead_s > 0 else "behind"
        what = f"the clock is {abs(one.clock_ahead_s):.0f} s {side} that of {leader.name}"
        yield Finding(severity, _name(one), what, KEEP_TIME)


def _number(settings: Mapping[str, str], key: str) -> float:
    """Return a numeric setting, or 0 if it is missing or not a number."""
    try:
        return float(settings.get(key, ""))
    except ValueError:
        return 0.0


def _together(findings: Iterable[Finding]) -> Iterator[Finding]:
    """Merge findings that differ only in their subject."""
    names: defaultdict[tuple[Severity, str, str], list[str]] = defaultdict(list)
    for one in findings:
        names[one.severity, one.problem, one.remedy].append(one.subject)
    for (severity, what, move), about in names.items():
        yield Finding(severity, _listed(about), what, move)


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


def _name(one: Sidecar) -> str:
    return f"sidecar {one.sidecar_id}"


def _sidecar(one: Sidecar, members: Sequence[Member]) -> Iterator[Finding]:
    about = _name(one)
    if one.health not in {SERVICE_HEALTH_HEALTHY, SERVICE_HEALTH_UNSPECIFIED}:
        what = f"is unhealthy: {one.health_reason or 'no reason given'}"
        yield Finding(Severity.ERROR, about, what, "check its log, or restart it")
    if is_loopback(one.endpoint) and not all(is_loopback(member.address) for member in members):
        what = f"advertises {one.endpoint}, which is reachable only from its own machine"
        move = "set CLUSTER_ENDPOINT to the routers' external addresses, or use CONVEYOR_JOIN"
        yield Finding(Severity.WARNING, about, what, move)
