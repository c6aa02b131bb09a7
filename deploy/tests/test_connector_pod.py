"""Runs the containers of a rendered connector host as processes, each as its own user.

Each container gets a directory that acts as its `/`. The router is real and uses mutual TLS; the
API server that reviews the pod's token is a fake.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import helm_python
import pytest
import yaml
from harness.kubernetes_api import KubernetesApi
from harness.loopback_kubelet import ACCOUNT, ROUTER, is_serving
from harness.typed_pages import ROOT

from conveyor_cli.processes import LocalCluster, free_ports, program, wait_until
from conveyor_grpc.identity.authority import Authority

Data = dict[str, Any]
POD = "conveyor-connectors-shop-0"
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders, namespace: shop}
spec:
  stages:
    - {id: in, source: connector/generate, config: {count: "${file:orders/count}"}}
    - {id: once, transform: connector/dedupe, config: {key: [id], within: 1h}}
    - {id: out, sink: connector/stdout, match: {labels: {zone: a}}}
"""
WITH_PYTHON = """
if [ -n "$1" ]; then
    mount --bind "$0" "$2"; mount -t tmpfs -o mode=755 none "$1"
    mkdir -p "$0"; mount --bind "$2" "$0"
fi
shift 2; exec "$@"
"""
"""In the container's own mounts, replaces a private directory with one that holds only Python."""


@pytest.fixture
def node() -> Iterator[Path]:
    """A directory that all users can enter, with a path short enough for sockets."""
    tools = all(map(shutil.which, ("unshare", "setpriv")))
    if (
        os.geteuid()
        or not tools
        or subprocess.run(["unshare", "-m", "true"], check=False).returncode
    ):
        pytest.skip("needs root, setpriv and mount namespaces")
    if private_parent(ROOT / "deploy"):
        pytest.skip("other users cannot read the checkout")
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


def private_parent(path: Path) -> str:
    return next((str(one) for one in reversed(path.parents) if not one.stat().st_mode & 1), "")


def rendered(values: Data) -> dict[str, Data]:
    with helm_python.Chart.load(str(ROOT / "deploy" / "chart")) as chart:
        texts = chart.render({"image": {"registry": "localhost"}} | values, name="conveyor")
    documents = yaml.safe_load_all(texts["conveyor/templates/connectors.yaml"])
    return {one["kind"]: one for one in documents if one}


def command(node: Path, pod: Data, container: Data, files: dict[str, Data]) -> list[str]:
    """Create a container's mounts as the kubelet does, and return its command line."""
    root, user = node / container["name"], pod["securityContext"] | container["securityContext"]
    for mount in container["volumeMounts"]:
        (place := Path(f"{root}{mount['mountPath']}")).parent.mkdir(parents=True, exist_ok=True)
        if mount.get("readOnly"):
            place.mkdir()
            for name, text in files[mount["name"]].items():
                (place / name).write_text(text)
            continue
        (volume := node / mount["name"] / mount.get("subPath", "")).mkdir(
            exist_ok=True, parents=True
        )
        os.chown(volume, 0, user["fsGroup"])
        volume.chmod(0o2770)
        place.symlink_to(volume)

    def moved(text: str) -> str:
        return f"{root}{text}" if text.startswith("/") else text

    fields = {"metadata.name": POD, "metadata.namespace": "shop"}
    words = ["env", f"--chdir={root}", "HOME=/", f"TMPDIR={root}/tmp"]
    for one in container["env"]:
        value = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
        words.append(f"{one['name']}={moved(value)}")
    words.append(program(container["image"].rpartition("/")[2].partition(":")[0]))
    (staging := root / "python").mkdir()
    python = [sys.base_prefix, private_parent(Path(sys.base_prefix)), str(staging)]
    ids = f"--reuid={user['runAsUser']} --regid={user['runAsGroup']} --groups={user['fsGroup']}"
    words = ["setpriv", *ids.split(), *words, *map(moved, container.get("args", ()))]
    return ["unshare", "-m", "sh", "-ec", WITH_PYTHON, *python, *words]


async def start_router(cluster: LocalCluster, api: KubernetesApi, authority: Authority) -> None:
    directory = cluster.directory
    (directory / "tls.crt").write_bytes(authority.pem)
    (directory / "tls.key").write_bytes(authority.key_pem)
    secured = {
        "CONVEYOR_SECURITY__CA": f"{directory}/tls.crt",
        "CONVEYOR_SECURITY__CA_KEY": f"{directory}/tls.key",
        "CONVEYOR_SECURITY__KUBERNETES": "true",
        "KUBERNETES_SERVICE_HOST": "localhost",
        "KUBERNETES_SERVICE_PORT": str(api.port),
    }
    (router,) = cluster.add_routers(1, environment=secured)
    script = ["env", f"--chdir={directory}", sys.executable, "-c", ROUTER]
    router.command = [*script, *router.command[1:]]
    await asyncio.to_thread(router.start)


async def conveyor(cluster: LocalCluster, *words: str) -> str:
    own = {
        "CONVEYOR_ENDPOINT": cluster.endpoints,
        "CONVEYOR_IDENTITY": f"{cluster.directory}/login",
    }
    process = cluster.add(f"command-{len(cluster.processes)}", [program("conveyor"), *words], own)
    process.start()
    assert await asyncio.to_thread(process.join, 60) == 0, process.tail()
    return process.log.read_text()


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_the_pod_runs_a_pipeline(node: Path, tmp_path: Path) -> None:
    authority = Authority.create(time.time())
    (account := tmp_path / ACCOUNT).mkdir(parents=True)
    async with KubernetesApi(account) as api:
        with LocalCluster(tmp_path) as cluster:
            await start_router(cluster, api, authority)
            port, metrics, health, unused = free_ports(4)
            local = {"CLUSTER_ENDPOINT": cluster.endpoints, "LISTEN_HOST": "127.0.0.1"}
            local |= {f"DISCOVERY_{end}_PORT": str(unused) for end in ("START", "END")}
            entry = {
                "policy": {"connectors": ["generate", "dedupe", "stdout"]},
                "labels": {"zone": "a"},
                "secrets": ["orders"],
                "sidecar": {"env": local | {"CONVEYOR_HEALTH_PORT": health}},
            }
            ports = {"port": port, "metricsPort": metrics}
            found = rendered({"connectorHosts": {"shop": entry}, "sidecars": ports})
            pod = found["StatefulSet"]["spec"]["template"]["spec"]
            api.know("the-token", f"shop:{pod['serviceAccountName']}", POD)
            files = {
                "conveyor-token": {"token": "the-token", "ca.crt": authority.pem.decode()},
                "conveyor-secret-orders": {"count": "50"},
                "conveyor-policy": found["ConfigMap"]["data"],
            }
            sidecar, host = (
                cluster.add(one["name"], command(node, pod, one, files))
                for one in (*pod["initContainers"], *pod["containers"])
            )
            sidecar.start()
            host.start()
            probe = pod["initContainers"][0]["readinessProbe"]
            await wait_until(
                lambda: asyncio.to_thread(is_serving, f"127.0.0.1:{health}", probe),
                "the pod to be ready",
                timeout_seconds=90,
                needs=[sidecar, host],
            )
            (tmp_path / "orders.yaml").write_text(PIPELINE)
            await conveyor(cluster, "login", f"--data-dir={tmp_path}/router-1")
            await conveyor(cluster, "apply", f"-f{tmp_path}/orders.yaml")
            await wait_until(
                lambda: all(f'{{"id":{n},' in host.log.read_text() for n in range(50)),
                "all records",
                timeout_seconds=60,
                needs=[sidecar, host],
            )
            for process in (host, sidecar):
                assert await asyncio.to_thread(process.stop) == 0
                assert "Permission denied" not in process.log.read_text()
    for directory, user in (("sidecar", 65_532), ("connectors", 65_533)):
        assert {one.stat().st_uid for one in (node / "data" / directory).iterdir()} == {user}
