"""Runs containers of real pods as processes on loopback, with the secrets that the API gives."""

from __future__ import annotations

import selectors
import socket
import sys
import threading
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_cli.processes import LocalCluster, LocalProcess, program
from harness.namespaces import Host
from harness.real_kubernetes import Kubernetes

Data = dict[str, Any]

ACCOUNT = "var/run/secrets/kubernetes.io/serviceaccount"
ROUTER = f"""
from pathlib import Path
from conveyor_router.identity import token_review
from conveyor_router.main import main
token_review.POD_FILES = Path("{ACCOUNT}").resolve()
main()
"""
"""A router that reads its service account token from below its working directory."""


class Kubelet:
    """Gives each pod a directory that acts as its `/`. The caller chooses the ports."""

    def __init__(self, api: Kubernetes, cluster: LocalCluster) -> None:
        self._api = api
        self._cluster = cluster

    def root(self, pod: Data) -> Path:
        """Return a pod's directory."""
        return self._cluster.directory / str(pod["metadata"]["name"])

    def run(self, pod: Data, name: str, addresses: Mapping[str, str]) -> LocalProcess:
        """Start one container with its environment, overridden by `addresses`."""
        spec, meta, root = pod["spec"], pod["metadata"], self.root(pod)
        containers = [*spec.get("initContainers", ()), *spec["containers"]]
        (container,) = (one for one in containers if one["name"] == name)
        volumes = {one["name"]: one for one in spec["volumes"]}
        for mount in container["volumeMounts"]:
            (place := Path(f"{root}{mount['mountPath']}")).mkdir(parents=True, exist_ok=True)
            for file, text in self._files(pod, volumes[mount["name"]]):
                (place / file).write_text(text)
        (root / ACCOUNT / "ca.crt").write_bytes(self._api.authority.read_bytes())

        def moved(text: str) -> str:
            return f"{root}{text}" if text.startswith("/") else text

        fields = {f"metadata.{key}": meta[key] for key in ("name", "namespace")}
        fields |= {f"metadata.labels['{key}']": text for key, text in meta["labels"].items()}
        variables = {
            one["name"]: moved(one["value"])
            if "value" in one
            else fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
            for one in container.get("env", ())
        }
        token = (root / ACCOUNT / "token").read_text()
        variables |= {
            "KUBERNETES_SERVICE_HOST": "localhost",
            "KUBERNETES_SERVICE_PORT": str(self._api.port),
            "KUBECONFIG": str(self._api.kubeconfig(meta["name"], token)),
        }
        image = container["image"].rpartition("/")[2].partition(":")[0]
        first, *rest = container.get("command") or [image]
        words = [program(first), *map(moved, rest)]
        if first == "conveyor-router":
            words = [sys.executable, "-c", ROUTER]
        process = self._cluster.add(
            f"{name}-{meta['name']}", ["env", f"--chdir={root}", *words], {**variables, **addresses}
        )
        process.start()
        return process

    def _files(self, pod: Data, volume: Data) -> Iterator[tuple[str, str]]:
        meta = pod["metadata"]
        there = f"--namespace={meta['namespace']}"
        for source in volume.get("projected", {}).get("sources", [volume]):
            if token := source.get("serviceAccountToken"):
                words = ["create", "token", pod["spec"]["serviceAccountName"], there]
                words += ["--bound-object-kind=Pod", f"--bound-object-name={meta['name']}"]
                words += [f"--audience={token['audience']}"] if "audience" in token else []
                yield token["path"], self._api.run("kubectl", *words).strip()
            elif wanted := source.get("secret"):
                found = self._api.get("secret", wanted.get("name") or wanted["secretName"], there)
                paths = {one["key"]: one["path"] for one in wanted.get("items", ())}
                for key, path in (paths or {key: key for key in found["data"]}).items():
                    yield path, b64decode(found["data"][key]).decode()
            elif (wanted := source.get("configMap")) and wanted["name"] != "kube-root-ca.crt":
                yield from self._api.get("configmap", wanted["name"], there)["data"].items()


def is_serving(address: str, probe: Data) -> bool:
    """Run a plaintext gRPC health probe, as the kubelet does."""
    with grpc.insecure_channel(address) as channel:
        question = health_pb2.HealthCheckRequest(service=probe["grpc"].get("service", ""))
        try:
            answer = health_pb2_grpc.HealthStub(channel).Check(question, timeout=2)
        except grpc.RpcError:
            return False
        return bool(answer.status == health_pb2.HealthCheckResponse.SERVING)


def is_serving_from(host: Host, address: str, probe: Data) -> bool:
    """Run a probe from a host of a private network.

    gRPC connects in its own threads, which stay in the network namespace that first used it. The
    connection is therefore made here, and gRPC reaches it through a relay on loopback.
    """
    try:
        far = host.within(lambda: socket.create_connection((address, probe["grpc"]["port"]), 2))
    except OSError:
        return False
    with far, socket.create_server(("127.0.0.1", 0)) as listener:
        relay = threading.Thread(target=_relay, args=(listener, far))
        relay.start()
        try:
            return is_serving(f"127.0.0.1:{listener.getsockname()[1]}", probe)
        finally:
            with suppress(OSError):
                far.shutdown(socket.SHUT_RDWR)
            relay.join()


def _relay(listener: socket.socket, far: socket.socket) -> None:
    """Copy data between `far` and the listener's first client, until either closes."""
    listener.settimeout(2)
    with suppress(OSError), listener.accept()[0] as near, selectors.DefaultSelector() as selector:
        selector.register(near, selectors.EVENT_READ, (near, far))
        selector.register(far, selectors.EVENT_READ, (far, near))
        while True:
            for key, _ in selector.select():
                origin, destination = key.data
                if not (data := origin.recv(65_536)):
                    return
                destination.sendall(data)
