"""Containers in pods: each pod has ports, a loopback and host names of its own."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence

from conveyor_cli.processes import LocalCluster, LocalProcess, program, wait_until
from harness.namespaces import Host

ROUTERS = "conveyor-router"


class Pods:
    """Containers in pods; the first pod is the router's."""

    def __init__(self, cluster: LocalCluster, hosts: Sequence[Host]) -> None:
        self.cluster = cluster
        self.hosts = hosts
        self.name({ROUTERS: 0})

    def name(self, pods: Mapping[str, int]) -> None:
        """Resolve these names to these pods on all hosts."""
        for host in self.hosts:
            host.knows({name: self.hosts[pod].address for name, pod in pods.items()})

    def start(self, pod: int, name: str, command: list[str], **variables: str) -> LocalProcess:
        """Start a container in a pod, with its own working directory."""
        directory = self.cluster.directory / name
        directory.mkdir()
        words = self.hosts[pod].command("env", f"--chdir={directory}", *command)
        process = self.cluster.add(name, words, variables)
        process.start()
        return process

    def router(self, node: int = 1, pod: int = 0, name: str = ROUTERS, **more: str) -> LocalProcess:
        """Start a router, in plaintext unless `CONVEYOR_INSECURE` is false."""
        options = ["--listen-addr=0.0.0.0:50051", f"--advertise-addr={name}:50051"]
        options += ["--raft-addr=0.0.0.0:50052", f"--advertise-raft-addr={name}:50052"]
        options += [f"--data-dir={self.cluster.directory / f'data-{node}'}", f"--node-id={node}"]
        command = [program("conveyor-router"), *options]
        variables = {"CONVEYOR_INSECURE": "true"} | more
        return self.start(pod, f"router-{node}-{pod}", command, **variables)

    def routers(self, pods: Sequence[int], **more: str) -> list[LocalProcess]:
        """Start a cluster, with one router in each of these pods: `router-1` and so on."""
        names = [f"router-{node}" for node in range(1, len(pods) + 1)]
        peers = ",".join(f"{name}:50052" for name in names)
        return [
            self.router(node, pod, names[node - 1], CONVEYOR_PEERS=peers, **more)
            for node, pod in enumerate(pods, 1)
        ]

    def sidecar(self, pod: int, **more: str) -> LocalProcess:
        """Start a sidecar with the variables of the specification's deployment."""
        sample = {
            "POD_NAME": f"pod-{pod}",
            "NAMESPACE": "default",
            "CLUSTER_ENDPOINT": f"{ROUTERS}:50051",
        }
        return self.start(pod, f"sidecar-{pod}", [program("conveyor-sidecar")], **sample | more)

    async def conveyor(self, pod: int, endpoint: str, *arguments: str) -> tuple[int, str]:
        """Run `conveyor` in a pod, and return its exit code and output."""
        command = [program("conveyor"), f"--endpoint={endpoint}", *arguments]
        done = await asyncio.create_subprocess_exec(
            *self.hosts[pod].command(*command),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={**os.environ, **self.cluster.environment},
        )
        async with asyncio.timeout(60):
            said, _ = await done.communicate()
        return done.returncode or 0, said.decode()


async def ready(*routers: LocalProcess) -> None:
    """Wait until each router knows a leader."""
    await wait_until(
        lambda: all('"ready"' in router.log.read_text() for router in routers),
        "a leader",
        timeout_seconds=60,
        needs=routers,
    )
