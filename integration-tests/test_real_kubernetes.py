"""Test `deploy/` against a real API server: admission, RBAC, watches and TokenReview."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import pytest
import yaml
from harness import real_kubernetes
from harness.loopback_kubelet import Kubelet, is_serving
from harness.real_kubernetes import Kubernetes
from harness.shown_pipelines import ROOT, shown_pipelines

from conveyor_cli.processes import LocalCluster, LocalProcess, free_ports, program

T = TypeVar("T")
Data = dict[str, Any]
DEPLOY = ROOT / "deploy"
INSTALL = ("helm", "install", "conveyor", str(DEPLOY / "chart"), "--namespace=conveyor")
REGISTRY = "--set=image.registry=localhost"
CONTROLLER = "--as=system:serviceaccount:conveyor:conveyor-controller"

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture
def api(tmp_path: Path) -> Iterator[Kubernetes]:
    """With the namespaces `conveyor` and `etl`, which admit restricted pods only."""
    if reason := real_kubernetes.why_not():
        pytest.skip(reason)
    (folder := tmp_path / "kubernetes").mkdir()
    with real_kubernetes.kubernetes(folder) as made:
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        for name in ("conveyor", "etl"):
            made.run("kubectl", "create", "namespace", name)
            made.run("kubectl", "label", "namespace", name, *levels)
        yield made


def until(found: Callable[[], T], *watched: LocalProcess) -> T:
    """Poll until `found` returns a true value, and return it."""
    deadline = time.monotonic() + 60
    while not (answer := found()):
        in_time = time.monotonic() < deadline and all(one.running for one in watched)
        assert in_time, "\n".join(one.tail() for one in watched)
        time.sleep(0.2)
    return answer


def pods(api: Kubernetes, label: str, count: int) -> list[Data]:
    """Wait until `count` pods with a label are admitted."""
    until(lambda: len(api.get("pods", "-A", "-l", label)["items"]) == count)
    return list(api.get("pods", "-A", "-l", label)["items"])


def conveyor(*words: str) -> str:
    return subprocess.check_output([program("conveyor"), *words], text=True)


def test_plain_manifests_and_the_pipelines_of_the_manual_are_taken(api: Kubernetes) -> None:
    """The API server keeps every key, and the `edit` role may create pipelines."""
    api.run("kubectl", "apply", "-f", f"{DEPLOY}/manifests/pipelines.yaml")
    api.run("kubectl", "apply", "-n", "conveyor", "-f", f"{DEPLOY}/manifests/routers.yaml")
    api.run("kubectl", "apply", "-f", f"{DEPLOY}/manifests/sidecar.yaml")
    pods(api, "app.kubernetes.io/name=conveyor", 4)
    pods(api, "conveyor.dev/sidecar=injected", 1)
    for text in shown_pipelines():
        written = yaml.safe_load(text)
        api.tried("kubectl", "create", "namespace", written["metadata"].get("namespace", "etl"))
        stored = api.run("kubectl", "create", "--dry-run=server", "-ojson", "-f-", given=text)
        assert json.loads(stored)["spec"] == written["spec"]
    api.run("kubectl", "create", "rolebinding", "ann", "-netl", "--clusterrole=edit", "--user=ann")
    asked = ("kubectl", "auth", "can-i", "create", "pipelines", "-netl", "--as=ann")
    until(lambda: api.tried(*asked).returncode == 0)


def test_the_chart_is_upgraded_and_removed(api: Kubernetes) -> None:
    """The CA survives a reinstall, and a namespaced controller has no rights elsewhere."""

    def may(*words: str) -> bool:
        return api.tried("kubectl", "auth", "can-i", *words, CONTROLLER).returncode == 0

    assert "--set image.registry=" in api.tried(*INSTALL).stderr
    api.run(*INSTALL, REGISTRY)
    authority = api.get("secret", "conveyor-router-ca", "-nconveyor")["data"]
    until(lambda: may("patch", "pipelines", "-ndefault"))
    narrow = "controller.namespaces={etl},sidecars.namespaces={etl},networkPolicy.sidecars=true"
    api.run("helm", "upgrade", *INSTALL[2:], "--reset-then-reuse-values", f"--set={narrow}")
    until(lambda: may("patch", "pipelines", "-netl") and not may("patch", "pipelines", "-ndefault"))
    assert not may("get", "secrets", "-nconveyor")
    assert len(api.get("networkpolicies", "-netl")["items"]) == 1
    api.run("helm", "uninstall", "conveyor", "-nconveyor")
    api.run(*INSTALL, REGISTRY, "--set=insecure=true")
    assert api.get("secret", "conveyor-router-ca", "-nconveyor")["data"] == authority


def start_routers(api: Kubernetes, kubelet: Kubelet) -> tuple[str, Path]:
    """Run the routers' pods until ready; return their endpoints and one data directory."""
    routers = pods(api, "app.kubernetes.io/component=router", 3)
    at = [f"127.0.0.1:{port}" for port in free_ports(15)]
    started = []
    for index, pod in enumerate(routers):
        clients, raft, health, metrics, dashboard = at[index::3]
        addresses = {
            "CONVEYOR_PEERS": ",".join(at[3:6]),
            "CONVEYOR_LISTEN_ADDR": clients,
            "CONVEYOR_ADVERTISE_ADDR": clients,
            "CONVEYOR_RAFT_ADDR": raft,
            "CONVEYOR_ADVERTISE_RAFT_ADDR": raft,
            "CONVEYOR_HEALTH__LISTEN_ADDR": health,
            "CONVEYOR_METRICS__LISTEN_ADDR": metrics,
            "CONVEYOR_DASHBOARD__LISTEN_ADDR": dashboard,
        }
        started.append(kubelet.run(pod, "router", addresses))
    probe = routers[0]["spec"]["containers"][0]["readinessProbe"]
    until(lambda: all(is_serving(health, probe) for health in at[6:9]), *started)
    return ",".join(at[:3]), kubelet.root(routers[0]) / "data" / "router"


@pytest.mark.parametrize("namespaces", ["[]", '["etl"]'])
def test_records_arrive(
    api: Kubernetes, tmp_path: Path, namespaces: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in `kind.sh`, records arrive with each process using only its own pod's token."""
    api.run(*INSTALL, REGISTRY, f"--set-json=controller.namespaces={namespaces}")
    with LocalCluster(tmp_path) as cluster:
        kubelet = Kubelet(api, cluster)
        endpoints, data = start_routers(api, kubelet)
        its_health, sidecars_health, port, metrics, service = map(str, free_ports(5))

        (pod,) = pods(api, "app.kubernetes.io/component=controller", 1)
        health = f"127.0.0.1:{its_health}"
        told = {"CONVEYOR_ENDPOINT": endpoints, "CONVEYOR_HEALTH__LISTEN_ADDR": health}
        controller = kubelet.run(pod, "controller", told)
        probe = pod["spec"]["containers"][0]["readinessProbe"]
        until(lambda: is_serving(health, probe), controller)

        authority = f"--from-file=ca.crt={data}/identity/authorities.pem"
        api.run("kubectl", "create", "configmap", "conveyor-ca", "-netl", authority)
        words = ["-f", f"{DEPLOY}/tests/first.yaml", "--image=localhost/conveyor-sidecar:test"]
        words += [f"--routers={endpoints}", f"--port={port}", f"--metrics-port={metrics}"]
        injected = conveyor("inject", *words, f"--health-port={sidecars_health}")
        api.run("kubectl", "apply", "-netl", "-f-", given=injected)
        (pod,) = pods(api, "app=first", 1)
        told = {"DISCOVERY_START_PORT": service, "DISCOVERY_END_PORT": service}
        sidecar = kubelet.run(pod, "conveyor-sidecar", told | {"LISTEN_HOST": "127.0.0.1"})
        first = kubelet.run(
            pod, "first", {"PORT": service, "SIDECAR_ENDPOINT": f"127.0.0.1:{port}"}
        )
        probe = pod["spec"]["initContainers"][0]["readinessProbe"]
        until(lambda: is_serving(f"127.0.0.1:{sidecars_health}", probe), sidecar)

        def status() -> Data:
            return dict(api.get("pipeline", "first", "-netl").get("status", {}))

        until(lambda: status().get("phase") == "Completed", controller, sidecar, first)
        assert first.log.read_text().count("got ") == 5

        monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path / "login"))
        monkeypatch.setenv("CONVEYOR_ENDPOINT", endpoints)
        conveyor("login", "--data-dir", str(data))
        theirs, ours = (
            [line.split() for line in table.splitlines()]
            for table in (
                api.run("kubectl", "get", "pipelines", "-A"),
                conveyor("get", "pipelines"),
            )
        )
        assert theirs[0] == ours[0]
        assert theirs[1][:4] == ours[1][:4] == ["etl", "first", "Completed", "1"]
        (listed,) = json.loads(conveyor("get", "sidecars", "-o", "json"))["items"]
        assert (listed["namespace"], listed["pod"]) == ("etl", pod["metadata"]["name"])

        stages = [{"id": "a", "source": "numbers", "config": {"rate": 1.17}}]
        stages.append({"id": "b", "sink": "printed"})
        change = json.dumps({"spec": {"source": None, "sink": None, "stages": stages}})
        api.run("kubectl", "patch", "pipeline", "first", "-netl", "--type=merge", "-p", change)
        until(lambda: status()["version"] == 2, controller)

        api.run("kubectl", "delete", "pipeline", "first", "-netl", "--timeout=60s")
        assert json.loads(conveyor("get", "pipelines", "-o", "json"))["items"] == []
        assert '"warning"' not in controller.log.read_text().lower(), controller.tail()
