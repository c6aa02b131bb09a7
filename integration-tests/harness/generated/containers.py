"""Runs Compose services and pod containers as processes on the hosts of a private network."""

from __future__ import annotations

import os
import re
import sys
from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from conveyor_cli.processes import LocalCluster, LocalProcess
from harness.namespaces import Host
from harness.real_kubernetes import Kubernetes

Data = dict[str, Any]


@dataclass
class Container:
    """A container whose `/` is a directory with a link for each mount."""

    name: str
    host: Host
    command: Sequence[str]
    variables: Mapping[str, str]
    directory: str
    mounts: Mapping[str, Path]

    def start(self, cluster: LocalCluster, *command: str) -> LocalProcess:
        """Start the container's command, or another one in the same container."""
        root = cluster.directory / self.name
        for target, source in self.mounts.items():
            source.mkdir(parents=True, exist_ok=True)
            if not (link := Path(f"{root}{target}")).exists():
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(source)

        def moved(text: str) -> str:
            return re.sub(r"(?<![^ =])/(?=(ca|data|etc|opt|run|shared|var)\b)", f"{root}/", text)

        words = ["env", "-i", f"--chdir={root}{self.directory}"]
        words.append(f"PATH={Path(sys.executable).parent}:{os.defpath}")
        words += [f"{name}={moved(value)}" for name, value in self.variables.items()]
        words += map(moved, command or self.command)
        process = cluster.add(f"{self.name}.{len(cluster.processes)}", self.host.command(*words))
        process.start()
        return process

    def run(self, cluster: LocalCluster, *command: str, code: int = 0) -> str:
        """Run a command to its end, and return its output."""
        process = self.start(cluster, *command)
        assert process.join(120) == code, process.tail()
        return process.log.read_text()


def of_service(name: str, service: Data, host: Host, volumes: Path) -> Container:
    """Return the container of a service in the output of `docker-compose config`."""
    mounts = {
        one["target"]: volumes / one.get("source", f"{name}-tmp") for one in service["volumes"]
    }
    mounts["/opt/release"] = Path(service["build"]["context"], "release")
    variables = {key: one.replace("$$", "$") for key, one in service.get("environment", {}).items()}
    directory = service.get("working_dir", "/")
    return Container(name, host, service["command"], variables, directory, mounts)


def of_pod(api: Kubernetes, pod: Data, host: Host, volumes: Path, release: Path) -> list[Container]:
    """Return the containers of an admitted pod, with the Secrets that the API server has."""
    meta, spec = pod["metadata"], pod["spec"]
    volumes /= meta["name"]

    def secret(name: str) -> dict[str, str]:
        data = api.get("secret", name, "-n", meta["namespace"]).get("data", {})
        return {key: b64decode(value).decode() for key, value in data.items()}

    for volume in (one for one in spec["volumes"] if "secret" in one):
        paths = {one["key"]: one["path"] for one in volume["secret"].get("items", ())}
        for key, text in secret(volume["secret"]["secretName"]).items():
            file = volumes / volume["name"] / paths.get(key, key)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
    fields = {f"metadata.labels['{key}']": text for key, text in meta["labels"].items()}
    fields["metadata.name"] = meta["name"]
    found = []
    for one in (*spec.get("initContainers", ()), *spec["containers"]):
        variables = secret(one["envFrom"][0]["secretRef"]["name"])
        for entry in one["env"]:
            value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = value.replace("$(POD_NAME)", meta["name"])
        mounts = {
            mount["mountPath"]: volumes / mount["name"] / mount.get("subPath", "")
            for mount in one["volumeMounts"]
        }
        mounts["/opt/release"] = release
        name, directory = f"{one['name']}-{meta['name'][-1]}", one.get("workingDir", "/")
        found.append(Container(name, host, one["command"], variables, directory, mounts))
    return found
