"""A Kubernetes control plane on loopback: etcd, the API server and the controller manager.

There are no nodes. Pods are admitted and stay pending, and tests run their containers.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conveyor_cli.processes import LocalCluster, LocalProcess, free_ports
from conveyor_raft.testing.certificates import Authority
from harness.servers.programs import conda_program

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm")
CONTROLLERS = "statefulset,deployment,replicaset,serviceaccount,clusterrole-aggregation"
START_MAX_S = 90


def why_not() -> str:
    """Return a message that lists the missing programs, or an empty string."""
    missing = [name for name in PROGRAMS if shutil.which(name) is None]
    if not missing:
        return ""
    return (
        f"{', '.join(missing)} not on PATH; conda-forge has them in etcd, kubernetes-server,"
        " kubernetes-client and kubernetes-helm"
    )


def fetched_path() -> str:
    """Fetch all programs except Helm, and return a PATH that has them."""
    programs = (
        conda_program("etcd", "3.4.16", "etcd"),
        conda_program("kubernetes-server", "1.34.3", "kube-apiserver"),
        conda_program("kubernetes-client", "1.34.3", "kubectl"),
    )
    return os.pathsep.join([os.environ["PATH"], *(str(one.parent) for one in programs)])


class Kubernetes:
    """An API server, and the commands of its administrator; `authority` is a PEM file."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder = folder
        self.port = port
        self.authority = folder / "ca.crt"
        self.admin_token = secrets.token_hex()
        self.admin = self.kubeconfig("admin", self.admin_token)

    def kubeconfig(self, name: str, token: str) -> Path:
        """Write a kubeconfig for a token, with this server as its only cluster."""
        server = {
            "server": f"https://localhost:{self.port}",
            "certificate-authority": str(self.authority),
        }
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": name,
            "contexts": [{"name": name, "context": {"cluster": "here", "user": name}}],
            "clusters": [{"name": "here", "cluster": server}],
            "users": [{"name": name, "user": {"token": token}}],
        }
        path = self.folder / f"{name}.kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps(config))
        return path

    def tried(self, *words: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run `kubectl` or `helm`, with a text as its input."""
        own = {"HOME": str(self.folder), "KUBECONFIG": str(self.admin), "PATH": os.environ["PATH"]}
        return subprocess.run(
            words, input=given, env=own, capture_output=True, text=True, check=False, timeout=90
        )

    def run(self, *words: str, given: str = "") -> str:
        """Run a command that must succeed without warnings, and return its output."""
        done = self.tried(*words, given=given)
        assert done.returncode == 0, done.stderr
        assert "warning" not in done.stderr.lower(), done.stderr
        return done.stdout

    def get(self, *words: str) -> Any:
        """Return what `kubectl get` finds."""
        return json.loads(self.run("kubectl", "get", *words, "-o", "json"))


@contextmanager
def kubernetes(folder: Path) -> Iterator[Kubernetes]:
    """Run the control plane, with its files in `folder`."""
    clients, peers, port = free_ports(3)
    made = Kubernetes(folder, port)
    authority = Authority()
    issued = authority.issue(dns_names=["localhost"])
    made.authority.write_bytes(authority.pem)
    (folder / "tls.crt").write_bytes(issued.certificate)
    (folder / "tls.key").write_bytes(issued.key)
    (folder / "tokens.csv").write_text(f"{made.admin_token},admin,admin,system:masters\n")
    store, peer = f"http://127.0.0.1:{clients}", f"http://127.0.0.1:{peers}"
    etcd = [
        "etcd",
        f"--data-dir={folder}/etcd",
        f"--listen-client-urls={store}",
        f"--advertise-client-urls={store}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
    ]
    api = [
        "kube-apiserver",
        f"--etcd-servers={store}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        f"--secure-port={port}",
        f"--tls-cert-file={folder}/tls.crt",
        f"--tls-private-key-file={folder}/tls.key",
        f"--token-auth-file={folder}/tokens.csv",
        "--authorization-mode=RBAC",
        "--service-account-issuer=https://localhost",
        f"--service-account-key-file={folder}/tls.crt",
        f"--service-account-signing-key-file={folder}/tls.key",
        "--service-cluster-ip-range=10.96.0.0/24",
    ]
    manager = [
        "kube-controller-manager",
        f"--kubeconfig={made.admin}",
        f"--controllers={CONTROLLERS}",
        "--leader-elect=false",
        "--secure-port=0",
    ]
    cluster = LocalCluster(folder)
    try:
        cluster.add("etcd", etcd).start()
        _start(cluster.add("api", api), made, "--raw=/readyz")
        _start(cluster.add("manager", manager), made, "serviceaccount/default")
        yield made
    finally:
        for process in reversed(cluster.processes.values()):
            process.kill()


def _start(process: LocalProcess, made: Kubernetes, sign: str) -> None:
    """Start a process, and wait until `kubectl get SIGN` succeeds."""
    process.start()
    deadline = time.monotonic() + START_MAX_S
    while made.tried("kubectl", "get", sign).returncode:
        assert process.running, process.tail()
        assert time.monotonic() < deadline, process.tail()
        time.sleep(0.5)
