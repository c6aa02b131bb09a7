"""Add a sidecar to the pod template of a Kubernetes workload, or remove it.

Workloads are plain data and are modified in place, so that the caller can preserve the formatting
of the source text. Injecting again keeps the variables, mounts and resources that were added to the
sidecar by hand, and its Secrets.
"""

import copy
from collections.abc import Iterator, Set
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from conveyor_cli.inject.sidecar_container import (
    DATA_DIRECTORY,
    DATA_VOLUME,
    GRACE,
    LABEL,
    NAME,
    SECRET_VOLUME,
    SECRETS_DIRECTORY,
    SECURITY,
    TMP_VOLUME,
    TOKEN_DIRECTORY,
    TOKEN_VOLUME,
    Data,
    SidecarContainer,
)

_TEMPLATE = ("spec", "template")
POD_AT: dict[str, tuple[str, ...]] = {
    "Deployment": _TEMPLATE,
    "StatefulSet": _TEMPLATE,
    "DaemonSet": _TEMPLATE,
    "ReplicaSet": _TEMPLATE,
    "Job": _TEMPLATE,
    "CronJob": ("spec", "jobTemplate", *_TEMPLATE),
    "Pod": (),
}
"""The path to the pod's metadata and spec in each kind of workload."""

_DISCOVERED = range(50_051, 50_061)


class PodError(Exception):
    """A sidecar cannot be added to the workload as it is. The message says what to change."""


class InjectionResult(NamedTuple):
    """The outcome for one workload."""

    name: str
    word: str
    hint: str = ""


def workloads(document: Any) -> Iterator[Data]:
    """Yield the workloads in a document, including the items of a List."""
    if not isinstance(document, dict):
        return
    kind = document.get("kind")
    if kind in POD_AT:
        yield document
    elif isinstance(kind, str) and kind.endswith("List"):
        for item in document.get("items") or ():
            yield from workloads(item)


def inject(workload: Data, sidecar: SidecarContainer) -> InjectionResult:
    """Add a sidecar to the workload's pods, or update the existing one.

    Raises:
        PodError: The pods already have a manually added sidecar, use its ports, or are malformed.
    """
    name, template = _named(workload), _template(workload)
    pod = template["spec"]
    if pod.get("hostNetwork"):
        return InjectionResult(
            name, "skipped", "hostNetwork: the pod shares its ports with the whole node"
        )
    claims = (workload.get("spec") or {}).get("volumeClaimTemplates") or ()
    volumes = {
        one["name"] for one in (*(pod.get("volumes") or ()), *(c["metadata"] for c in claims))
    }
    if sidecar.data_volume and sidecar.data_volume not in volumes:
        raise PodError(f"{name} has no volume {sidecar.data_volume!r}")
    _refuse_conflicts(name, pod["containers"], sidecar)
    sidecar = replace(sidecar, secrets=tuple(dict.fromkeys((*_secrets(pod), *sidecar.secrets))))
    before = copy.deepcopy(template)
    _put(pod, "initContainers", _renewed(pod, sidecar.container()))
    _take(pod, "volumes", {DATA_VOLUME, TOKEN_VOLUME} - {one["name"] for one in sidecar.volumes()})
    for volume in sidecar.volumes():
        _put(pod, "volumes", volume)
    pod.setdefault(*GRACE)
    if template.get("metadata") is None:
        template["metadata"] = {}
    metadata = template["metadata"]
    if metadata.get("labels") is None:
        metadata["labels"] = {}
    metadata["labels"][LABEL[0]] = LABEL[1]
    word = "unchanged" if template == before else "injected"
    return InjectionResult(name, word, "" if sidecar.variables else _unseen(pod))


def remove(workload: Data) -> InjectionResult:
    """Remove everything that `inject` added.

    Raises:
        PodError: The workload has no valid pod template.
    """
    name, template = _named(workload), _template(workload)
    pod = template["spec"]
    removed = _take(pod, "initContainers", {NAME})
    secrets = map(SECRET_VOLUME.__add__, _secrets(pod))
    _take(pod, "volumes", {DATA_VOLUME, TMP_VOLUME, TOKEN_VOLUME, *secrets})
    if pod.get(GRACE[0]) == GRACE[1]:
        del pod[GRACE[0]]
    metadata = template.get("metadata") or {}
    labels = metadata.get("labels") or {}
    if labels.pop(LABEL[0], None) and not labels:
        del metadata["labels"]
        if not metadata:
            del template["metadata"]
    return InjectionResult(name, "removed" if removed else "unchanged")


def _named(workload: Data) -> str:
    metadata = workload.get("metadata") or {}
    return f"{workload['kind']} {metadata.get('name') or metadata.get('generateName') or '?'}"


def _template(workload: Data) -> Data:
    found: Any = workload
    for key in POD_AT[workload["kind"]]:
        found = found.get(key) if isinstance(found, dict) else None
    pod = found.get("spec") if isinstance(found, dict) else None
    if not isinstance(pod, dict) or not isinstance(pod.get("containers"), list):
        path = ".".join([*POD_AT[workload["kind"]], "spec", "containers"])
        raise PodError(f"{_named(workload)} has no list at {path}")
    return found  # type: ignore[no-any-return]


def _refuse_conflicts(name: str, containers: list[Data], sidecar: SidecarContainer) -> None:
    ports = {
        "--port": sidecar.port,
        "--metrics-port": sidecar.metrics_port,
        "--health-port": sidecar.health_port,
    }
    for container in containers:
        other = container.get("name")
        if _program(container) == NAME:
            raise PodError(f"{name} already has a sidecar container, {other!r}; remove it first")
        for port in container.get("ports") or ():
            for option, own in ports.items():
                if port.get("containerPort") == own:
                    raise PodError(
                        f"container {other!r} of {name} uses port {own}; choose another port for "
                        f"the sidecar with {option}"
                    )


def _program(container: Data) -> str:
    """Return the name of a container's program, from its command or else its image."""
    named = (container.get("command") or [container.get("image", "")])[0]
    return str(named).rpartition("/")[2].partition(":")[0].partition("@")[0]


def _unseen(pod: Data) -> str:
    """Return a warning if the containers declare ports but the sidecar scans none of them."""
    ports = [port["containerPort"] for one in pod["containers"] for port in one.get("ports") or ()]
    if not ports or any(port in _DISCOVERED for port in ports):
        return ""
    return (
        f"the sidecar scans ports {_DISCOVERED[0]} to {_DISCOVERED[-1]}, but the containers "
        f"declare {', '.join(map(str, ports))}: see --env DISCOVERY_START_PORT"
    )


def _secrets(pod: Data) -> list[str]:
    """Return the names of the Secrets that an earlier injection mounted."""
    names = [str(one.get("name")) for one in pod.get("volumes") or ()]
    return [one[len(SECRET_VOLUME) :] for one in names if one.startswith(SECRET_VOLUME)]


def _renewed(pod: Data, container: Data) -> Data:
    """Merge the manual additions to the existing sidecar container into the new one."""
    old = next((one for one in pod.get("initContainers") or () if one.get("name") == NAME), None)
    if old is None:
        return container
    ours = {variable["name"] for variable in container["env"]} | SECURITY.keys()
    added = [variable for variable in old.get("env") or () if variable["name"] not in ours]
    mounts = [one for one in old.get("volumeMounts") or () if not _is_ours(one)]
    taken = {one["mountPath"] for one in mounts}
    return {
        **old,
        **container,
        "env": [*container["env"], *added],
        "volumeMounts": [
            *(one for one in container["volumeMounts"] if one["mountPath"] not in taken),
            *mounts,
        ],
        "resources": old.get("resources") or container["resources"],
    }


def _is_ours(mount: Data) -> bool:
    """Return whether `inject` added this mount."""
    place = PurePosixPath(mount["mountPath"])
    ours = (DATA_DIRECTORY, TOKEN_DIRECTORY, SECRETS_DIRECTORY)
    return mount.get("name") == TMP_VOLUME or any(place.is_relative_to(one) for one in ours)


def _put(pod: Data, key: str, item: Data) -> None:
    """Replace the item of the same name in one of the pod's lists, or append the item."""
    if pod.get(key) is None:
        pod[key] = []
    items = pod[key]
    for index, there in enumerate(items):
        if there.get("name") == item["name"]:
            if there != item:
                items[index] = item
            return
    items.append(item)


def _take(pod: Data, key: str, names: Set[str]) -> bool:
    """Remove the named items from one of the pod's lists, and the list if it becomes empty."""
    items = pod.get(key) or []
    found = [index for index, item in enumerate(items) if item.get("name") in names]
    for index in reversed(found):
        del items[index]
    if found and not items:
        del pod[key]
    return bool(found)
