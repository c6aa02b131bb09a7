"""Status reasons that explain why a connector stage has no host or no service."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from conveyor_raft.router import SidecarRecord
from conveyor_raft.router.records import ConnectorRecord
from conveyor_registry.core.matching import Candidate
from conveyor_registry.model import StageConnector, nearest

_NAMED_MAX = 3


def offered(sidecar: SidecarRecord, connector: StageConnector) -> ConnectorRecord | None:
    """Return what a sidecar's host says about a connector, or None if it does not have it."""
    wanted = connector.name, connector.kind.value
    return next((one for one in _connectors(sidecar) if (one.name, one.kind.value) == wanted), None)


def no_host(namespace: str, connector: StageConnector, hosts: Sequence[SidecarRecord]) -> str:
    """Return why none of a namespace's hosts can take a stage, and what to do."""
    if not hosts:
        return (
            f"no connector host is registered in namespace {namespace!r}. Start"
            " `conveyor-connectors` beside a sidecar of that namespace"
        )
    fitting = [one for one in hosts if connector.fits(_labels(one))]
    if not fitting:
        have = _some([f"{one.sidecar_id} has {_shown(_labels(one))}" for one in hosts])
        return (
            f"no connector host has the labels {_shown(connector.labels)} ({have}). Change"
            " `match.labels`, or give a host these labels"
        )
    typed = [(one, found) for one in fitting if (found := offered(one, connector))]
    if not typed:
        return _no_type(connector, fitting)
    if able := [one for one, found in typed if not found.problem]:
        states = [f"{one.sidecar_id} is {'draining' if one.draining else 'down'}" for one in able]
        return f"no host of the {connector} is available ({_some(states)}). Start one"
    sidecar, found = typed[0]
    return f"connector host {sidecar.sidecar_id} cannot run the {connector}: {found.problem}"


def _no_type(connector: StageConnector, hosts: Sequence[SidecarRecord]) -> str:
    known = [one for host in hosts for one in _connectors(host)]
    labelled = " with these labels" if connector.labels else ""
    reason = f"no connector host{labelled} has the {connector}"
    if other := next((one for one in known if one.name == connector.name), None):
        reason += f" (there is a {other.kind.lower()} with that name)"
    elif close := nearest(
        connector.name, {o.name for o in known if o.kind == connector.kind.value}
    ):
        reason += f" (did you mean connector/{close}?)"
    return (
        f"{reason}. Check the name, or install the connector on a host and allow it under"
        " `connectors` in that host's policy"
    )


def rejected(stage: str, one: Candidate, *, alone: bool) -> str:
    """Return why a host does not run a stage's configuration. `alone` means that no other does."""
    start = f"stage {stage!r} {'waits:' if alone else 'leaves out a host:'}"
    return f"{start} connector host {one.sidecar_id} reports: {one.service.problem}"


def ambiguous(hosts: Sequence[str], wanted: int) -> str:
    """Return why a stage with local paths cannot choose among its hosts, and what to do."""
    return (
        f"its config names a local path, and {len(hosts)} connector hosts could run it"
        f" ({_some(hosts)}), each with its own files. Set `match.labels` to select"
        f" {'one' if wanted == 1 else wanted} of them"
    )


def _connectors(sidecar: SidecarRecord) -> Sequence[ConnectorRecord]:
    return sidecar.host.connectors if sidecar.host else ()


def _labels(sidecar: SidecarRecord) -> Mapping[str, str]:
    return sidecar.host.labels if sidecar.host else {}


def _shown(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items())) or "none"


def _some(items: Sequence[str]) -> str:
    more = f" and {len(items) - _NAMED_MAX} more" if len(items) > _NAMED_MAX else ""
    return ", ".join(items[:_NAMED_MAX]) + more
