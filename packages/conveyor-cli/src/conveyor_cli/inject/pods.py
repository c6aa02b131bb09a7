"""Adds a sidecar to the pods that a Kubernetes object makes, or takes it out again.

Objects are plain data and are changed in place, so that whoever has read them from a text can keep
what else stands there. What the sidecar was given by hand (variables, mounts, resources) stays, and
so do its Secrets.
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
"""Where each kind that makes pods has their metadata and specification."""

_DISCOVERED = range(50_051, 50_061)


class PodMistake(Exception):  # noqa: N818
    """The pods of an object cannot have a sidecar as they are; the message says what to do."""


class InjectionResult(NamedTuple):
    """What became of one object that makes pods."""

    name: str
    word: str
    hint: str = ""


def workloads(document: Any) -> Iterator[Data]:
    """Yield the objects in a document that make pods; those of a List one by one."""
    if not isinstance(document, dict):
        return
    kind = document.get("kind")
    if kind in POD_AT:
        yield document
    elif isinstance(kind, str) and kind.endswith("List"):
        for item in document.get("items") or ():
            yield from workloads(item)


def inject(workload: Data, sidecar: SidecarContainer) -> InjectionResult:
    """Have the pods of an object run a sidecar beside their services.

    Raises:
        PodMistake: they have another sidecar, use its ports, or are no pods.
    """
    name, template = _named(workload), _template(workload)
    pod = template["spec"]
    if pod.get("hostNetwork"):
        return InjectionResult(
            name, "skipped", "hostNetwork: its ports are those of the whole machine"
        )
    claims = (workload.get("spec") or {}).get("volumeClaimTemplates") or ()
    volumes = {
        one["name"] for one in (*(pod.get("volumes") or ()), *(c["metadata"] for c in claims))
    }
    if sidecar.data_volume and sidecar.data_volume not in volumes:
        raise PodMistake(f"{name} has no volume {sidecar.data_volume!r}")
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
    """Take out all that `inject` has added.

    Raises:
        PodMistake: the object makes no pods.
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
        raise PodMistake(f"{_named(workload)} has no list {path}")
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
            raise PodMistake(
                f"{name} has a sidecar among its containers already: {other!r}; take it out first"
            )
        for port in container.get("ports") or ():
            for option, own in ports.items():
                if port.get("containerPort") == own:
                    raise PodMistake(
                        f"container {other!r} of {name} has port {own}; give the sidecar another"
                        f" one with {option}"
                    )


def _program(container: Data) -> str:
    """Return what a container runs: its command, else what its image is called."""
    named = (container.get("command") or [container.get("image", "")])[0]
    return str(named).rpartition("/")[2].partition(":")[0].partition("@")[0]


def _unseen(pod: Data) -> str:
    """Say if the pod's containers declare ports, and the sidecar looks for services at none."""
    ports = [port["containerPort"] for one in pod["containers"] for port in one.get("ports") or ()]
    if not ports or any(port in _DISCOVERED for port in ports):
        return ""
    return (
        f"services are looked for on ports {_DISCOVERED[0]} to {_DISCOVERED[-1]}, and its"
        f" containers declare {', '.join(map(str, ports))}: see --env DISCOVERY_START_PORT"
    )


def _secrets(pod: Data) -> list[str]:
    """The Secrets that a sidecar was given."""
    names = [str(one.get("name")) for one in pod.get("volumes") or ()]
    return [one[len(SECRET_VOLUME) :] for one in names if one.startswith(SECRET_VOLUME)]


def _renewed(pod: Data, container: Data) -> Data:
    """Return the container with what somebody has added to the one that is there."""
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
    """Whether a mount was given by `inject`."""
    place = PurePosixPath(mount["mountPath"])
    ours = (DATA_DIRECTORY, TOKEN_DIRECTORY, SECRETS_DIRECTORY)
    return mount.get("name") == TMP_VOLUME or any(place.is_relative_to(one) for one in ours)


def _put(pod: Data, key: str, item: Data) -> None:
    """Put an item into a list of the pod, in the place of the one with its name, else last."""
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
    """Take the named items out of a list of the pod, and the list if nothing is left of it."""
    items = pod.get(key) or []
    found = [index for index, item in enumerate(items) if item.get("name") in names]
    for index in reversed(found):
        del items[index]
    if found and not items:
        del pod[key]
    return bool(found)
