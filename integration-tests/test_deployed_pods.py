"""Run `deploy/manifests` as pods, with their own networks and Kubernetes DNS names."""

from __future__ import annotations

import asyncio
import json
import socket
import urllib.request
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
import yaml
from harness import namespaces
from harness.apps import app
from harness.kubernetes_api import NAME as API
from harness.kubernetes_api import KubernetesApi
from harness.loopback_kubelet import is_serving_from
from harness.name_server import name_server
from harness.namespaces import Host, network
from harness.pod_secrets import PodSecrets
from harness.typed_pages import ROOT

from conveyor_cli.processes import LocalCluster, LocalProcess, program, wait_until
from conveyor_kubernetes.resource_definition import API_VERSION

Data = dict[str, Any]


def document(file: str, kind: str) -> Data:
    """Return the only document of a kind in a manifest file."""
    documents = yaml.safe_load_all((ROOT / "deploy" / "manifests" / file).read_text())
    (found,) = (one for one in documents if one["kind"] == kind)
    return dict(found)


ROUTERS = document("routers.yaml", "StatefulSet")
SERVICE = document("sidecar.yaml", "Deployment")
ROUTER = ROUTERS["metadata"]["name"]
NUMBERS = range(1, ROUTERS["spec"]["replicas"] + 1)
CONTROLLER = document("routers.yaml", "Deployment")
(CONTAINER,) = ROUTERS["spec"]["template"]["spec"]["containers"]
MOUNTS = """
mount --bind "$0" "$0"
mount --bind "$0/run" /run
for place in / /tmp /var/tmp /usr/tmp; do
    [ ! -d $place ] || mount -o remount,bind,ro "$(findmnt -fno TARGET -T $place)"
done
cd /
exec "$@"
"""
"""Makes the root file system read-only, except the pod's directory with its volumes."""
MORE = 2
"""The number of extra hosts, for added routers or for pods with sidecars."""
COUNT = 50
PIPELINE: Data = {
    "metadata": {"name": "sample"},
    "spec": {"source": "numbers", "steps": ["label"], "sink": "append"},
}


@pytest.fixture(autouse=True, scope="module")
def possible() -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)


class Pods:
    """The routers' pods and extra pods, each with its own `/var/run/secrets`."""

    def __init__(self, cluster: LocalCluster, hosts: Sequence[Host], api: KubernetesApi) -> None:
        self.cluster = cluster
        self.hosts = hosts
        self.api = api
        self.secrets = PodSecrets(cluster.directory, api, "conveyor-ca")
        self.variables: dict[str, dict[str, str]] = {}

    def router(self, number: int, container: Data) -> LocalProcess:
        """Start the router with this number."""
        host, pod = self.hosts[number - 1], f"{ROUTER}-{number}"
        return self.run(host, pod, ROUTERS, container, namespace="conveyor", index=number)

    def run(
        self,
        host: Host,
        pod: str,
        workload: Data,
        container: Data,
        *,
        namespace: str = "default",
        index: int = 0,
    ) -> LocalProcess:
        """Start a container with its environment, and its data in the pod's directory."""
        spec = workload["spec"]["template"]["spec"]
        fields = {
            "metadata.name": pod,
            "metadata.namespace": namespace,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(index),
        }
        variables = {"KUBERNETES_SERVICE_HOST": API, "KUBERNETES_SERVICE_PORT": str(self.api.port)}
        variables["TMPDIR"] = "/tmp"
        assert container["securityContext"]["readOnlyRootFilesystem"]
        for mount in container["volumeMounts"]:
            if mount["mountPath"] == "/tmp":
                (tmp := self.cluster.directory / pod / "tmp").mkdir(parents=True, exist_ok=True)
                variables["TMPDIR"] = str(tmp)
        for one in container["env"]:
            value = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
            if value.startswith(("/data", "/var/lib")):
                value = f"{self.cluster.directory}/{pod}{value}"
            variables[one["name"]] = value.replace("$(POD_NAME)", pod)
        self.variables[pod] = variables
        self.secrets.write(pod, spec, container, namespace)
        self.cluster.processes.pop(pod, None)
        image = container["image"].rpartition("/")[2].partition(":")[0]
        words = self.within(host, pod, program(image))
        process = self.cluster.add(pod, words, variables)
        process.start()
        return process

    def within(self, host: Host, pod: str, *words: str) -> list[str]:
        """Return a command that runs `words` in a pod, with the pod's `/var/run`."""
        # `ip netns exec` gives the process mounts of its own.
        return host.command("sh", "-ec", MOUNTS, f"{self.cluster.directory}/{pod}", *words)

    def execute(self, *words: str, number: int = 1) -> str:
        """Run a Conveyor command in a router's pod, and return its output."""
        name, pod = f"command-{len(self.cluster.processes)}", f"{ROUTER}-{number}"
        data = f"{self.cluster.directory}/{pod}/data"
        typed = [program(words[0]), *(word.replace("/data", data) for word in words[1:])]
        there = self.within(self.hosts[number - 1], pod, *typed)
        asking = self.cluster.add(name, there, self.variables[pod])
        asking.start()
        assert asking.join(60) == 0, asking.tail()
        return asking.log.read_text()


@pytest_asyncio.fixture
async def pods(tmp_path: Path) -> AsyncIterator[Pods]:
    domain, peers = "conveyor.svc.cluster.local", ROUTERS["spec"]["serviceName"]
    with network(len(NUMBERS) + MORE) as hosts:
        names = {f"{ROUTER}-{n}.{peers}.{domain}": host.address for n, host in enumerate(hosts, 1)}
        names[f"{ROUTER}.{domain}"] = hosts[0].address
        # The name that the controller uses.
        names[f"{ROUTER}.default.svc.cluster.local"] = hosts[0].address
        names[f"{API}.cluster.local"] = hosts[0].address
        (folder := tmp_path / "api").mkdir()
        at = hosts[0].within(lambda: socket.create_server((hosts[0].address, 0)))
        with name_server(hosts, names), LocalCluster(tmp_path) as cluster:
            async with KubernetesApi(folder, at) as api:
                yield Pods(cluster, hosts, api)


async def said(host: Host, address: str, probe: Data) -> bool:
    """Run a probe over the network, as the kubelet does, while the API server keeps responding."""
    return await asyncio.to_thread(is_serving_from, host, address, probe)


async def ready(
    pods: Pods, number: int, container: Data = CONTAINER, probe: str = "readinessProbe"
) -> None:
    """Wait until a pod's probe succeeds from the first host."""
    await wait_until(
        lambda: said(pods.hosts[0], pods.hosts[number - 1].address, container[probe]),
        f"the {probe} of pod {number}",
        timeout_seconds=60,
    )


def leads(host: Host) -> bool:
    """Return whether a host's router is the leader."""

    def page() -> bool:
        with urllib.request.urlopen("http://127.0.0.1:9100/metrics", timeout=30) as answer:
            return b"conveyor_router_is_leader 1.0" in answer.read()

    return host.within(page)


async def leader_of(pods: Pods) -> int:
    """Wait until exactly one router is the leader, and return its number."""
    leaders: list[int] = []

    def is_elected() -> bool:
        leaders[:] = [number for number in NUMBERS if leads(pods.hosts[number - 1])]
        return len(leaders) == 1

    await wait_until(lambda: asyncio.to_thread(is_elected), "one leader", timeout_seconds=60)
    return leaders[0]


def with_services(pods: Pods) -> tuple[Data, Path]:
    """Start two pods with services and sidecars; return the sidecar spec and the output file."""
    (sidecar,) = SERVICE["spec"]["template"]["spec"]["initContainers"]
    output = pods.cluster.directory / "written"
    source, sink = pods.hosts[len(NUMBERS) :]
    for host, port, name in (
        (source, 50051, "numbers_source"),
        (source, 50052, "label_transform"),
        (sink, 50051, "append_sink"),
    ):
        told = (f"PORT={port}", f"NUMBERS_COUNT={COUNT}", f"APPEND_OUTPUT={output}")
        pods.cluster.add(name, host.command("env", *told, *app(name))).start()
    for host in (source, sink):
        pods.run(host, f"pod-{host.address}", SERVICE, sidecar)
    return sidecar, output


@pytest.mark.long
@pytest.mark.asyncio
async def test_routers_and_sidecars_find_each_other_and_get_ready(pods: Pods) -> None:
    """The manifests' names, secrets and probes yield a working cluster.

    Records pass between two pods. The leader takes backups despite its read-only root, and
    transfers leadership when it is stopped.
    """
    backups = {"name": "CONVEYOR_BACKUP__URL", "value": "/data/backups"}
    saving = {**CONTAINER, "env": [*CONTAINER["env"], backups]}
    routers = [pods.router(number, saving) for number in NUMBERS]
    sidecar, output = with_services(pods)
    for number in NUMBERS:
        await ready(pods, number)
        await ready(pods, number, probe="livenessProbe")
    for number in (len(NUMBERS) + 1, len(NUMBERS) + 2):
        await ready(pods, number, sidecar)

    await asyncio.to_thread(pods.execute, "conveyor", "login", "--data-dir", "/data/router")
    listed = await asyncio.to_thread(pods.execute, "conveyor", "get", "sidecars", "-o", "json")
    assert {one["pod"]: one["endpoint"] for one in json.loads(listed)["items"]} == {
        f"pod-{host.address}": f"{host.address}:9091" for host in pods.hosts[len(NUMBERS) :]
    }

    # The controller is an operator by its service account.
    (controller,) = CONTROLLER["spec"]["template"]["spec"]["containers"]
    # It shares a host with a router.
    controller = json.loads(json.dumps(controller).replace("9102", "9103"))
    pods.run(pods.hosts[1], "controller", CONTROLLER, controller, namespace="conveyor")
    await ready(pods, 2, controller)
    pods.api.create("pipelines", {"apiVersion": API_VERSION, "kind": "Pipeline", **PIPELINE})

    def phase() -> Any:
        return ((pods.api.get("pipelines", "sample") or {}).get("status") or {}).get("phase")

    await wait_until(lambda: phase() == "Completed", "the pipeline to end", timeout_seconds=60)
    assert len(set(output.read_text().splitlines())) == 2 * COUNT * 9 // 10

    await wait_until(
        lambda: any(pods.cluster.directory.glob("*/data/backups/cluster-backups/versions/*")),
        "a backup",
        needs=routers,
    )

    leader = await leader_of(pods)
    assert await asyncio.to_thread(routers[leader - 1].stop) == 0
    # The old leader learns of its successor before it exits.
    assert f"node {leader} is following node" in routers[leader - 1].log.read_text()


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_stop_hook_hands_over_and_commands_have_room(pods: Pods) -> None:
    """The hook of a follower changes nothing; commands that need temporary files work."""
    routers = [pods.router(number, CONTAINER) for number in NUMBERS]
    for number in NUMBERS:
        await ready(pods, number)
    hook = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
    leader = await leader_of(pods)
    heard = await asyncio.to_thread(pods.execute, *hook, number=leader % len(NUMBERS) + 1)
    assert heard == f"node {leader} is the leader\n"
    assert leads(pods.hosts[leader - 1])
    await asyncio.to_thread(pods.execute, *hook, number=leader)
    assert not leads(pods.hosts[leader - 1])
    await ready(pods, leader)
    await asyncio.to_thread(pods.execute, "conveyor", "login", "--data-dir", "/data/router")
    backup = ("conveyor", "backup", "--identity=/data/router/identity", "/data/one.backup")
    await asyncio.to_thread(pods.execute, *backup)
    assert await asyncio.to_thread(routers[0].stop) == 0
    await asyncio.to_thread(pods.execute, "conveyor", "raft", "inspect", "/data/router")


@pytest.mark.long
@pytest.mark.asyncio
async def test_routers_are_added_as_the_manual_says(pods: Pods) -> None:
    """Routers are added in StatefulSet order: the new ones start, then the others restart."""
    routers = {number: pods.router(number, CONTAINER) for number in NUMBERS}
    for number in NUMBERS:
        await ready(pods, number)
    peers = ROUTERS["spec"]["serviceName"]
    names = {n: f"{ROUTER}-{n}.{peers}.conveyor" for n in range(1, len(NUMBERS) + MORE + 1)}
    told = json.dumps(CONTAINER)
    old = ",".join(f"{names[n]}:50052" for n in NUMBERS)
    assert old in told
    container = json.loads(told.replace(old, ",".join(f"{one}:50052" for one in names.values())))
    new = [number for number in names if number not in routers]
    for number in new:
        routers[number] = pods.router(number, container)
    await asyncio.sleep(3)
    added = [f"{n}={names[n]}:50052/{names[n]}:50051" for n in new]
    words = ["conveyor", "raft", "members", "--identity", "/data/router/identity"]
    for member in added:
        words += ["--add", member]
    await asyncio.to_thread(pods.execute, *words)

    async def have_joined() -> bool:
        for number in new:
            # A router exits if the cluster does not know it yet. The kubelet would restart it.
            if routers[number].exit_code is not None:
                routers[number] = pods.router(number, container)
        probe = container["readinessProbe"]
        return all([await said(pods.hosts[0], pods.hosts[n - 1].address, probe) for n in new])

    await wait_until(have_joined, "the new routers to be ready", timeout_seconds=60)
    words = [*words[:5], *(f"--promote={number}" for number in new)]
    await asyncio.to_thread(pods.execute, *words)
    for number in reversed(NUMBERS):
        assert await asyncio.to_thread(routers[number].stop) == 0
        routers[number] = pods.router(number, container)
        await ready(pods, number)
