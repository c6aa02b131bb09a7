"""A secured cluster: the certificates of a router, a sidecar and an operator, and the Raft data
for join tokens, revocations and namespace quotas.

The private keys are throwaway test material: they are generated for the recording, and no cluster
outside the tests has ever trusted them.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

from compatibility.stored import OF_PROCESSES

from conveyor_cli.processes import LocalCluster, free_ports, program, wait_until
from conveyor_grpc.identity.authority import (
    COMMON_NAME,
    Authority,
    key_pem,
    new_key,
    root_certificate,
)
from conveyor_grpc.identity.files import write_whole

AUTHORITY_LIFETIME_S = 200 * 365 * 86_400
"""A router reissues its expired certificate, but cannot start with an expired authority."""
NAMESPACE = """
apiVersion: conveyor/v1
kind: Namespace
metadata: {name: shop}
spec: {quota: {pipelines: 50, sidecars: 7}}
"""
TIMEOUT_S = 90


class Operator:
    """Runs commands with the identity in the cluster's directory `operator`."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster

    async def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command, which may fail."""
        environment = {
            **os.environ,
            "CONVEYOR_IDENTITY": str(self.cluster.directory / "operator"),
            "CONVEYOR_ENDPOINT": self.cluster.endpoints,
        }
        return await asyncio.to_thread(
            subprocess.run,
            [program("conveyor"), *arguments],
            cwd=self.cluster.directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    async def run(self, *arguments: str) -> str:
        """Run a command that has to succeed; return its output."""
        done = await self.attempt(*arguments)
        assert done.returncode == 0, f"conveyor {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    async def until(self, text: str, *arguments: str) -> None:
        """Repeat a command until it succeeds and prints a text."""

        async def prints() -> bool:
            done = await self.attempt(*arguments)
            return done.returncode == 0 and text in done.stdout + done.stderr

        needs = list(self.cluster.processes.values())
        await wait_until(
            prints, f"{text!r} from {arguments}", timeout_seconds=TIMEOUT_S, needs=needs
        )

    async def join_sidecar(self) -> None:
        """Start the sidecar with a new join token, and wait until it has registered."""
        token = await self.run("token", "create", "--sidecar", "--uses=2")
        port, service = free_ports(2)
        join = {"CONVEYOR_JOIN": re.findall(r"conveyor-join-\S+", token)[0], "SIDECAR_ID": "etl"}
        self.cluster.add_sidecar("sidecar", port, [service], join).start()
        await self.until(f"127.0.0.1:{port}", "get", "sidecars", "-o", "json")


@contextlib.asynccontextmanager
async def logged_in(directory: Path, settings: Mapping[str, str]) -> AsyncIterator[Operator]:
    """Start a router in a directory, and log in to it as the operator `ann`."""
    with LocalCluster(directory) as cluster:
        cluster.add_routers(1, environment=settings)
        cluster.start()
        operator = Operator(cluster)
        router = cluster.processes["router-1"]
        address = directory / "router-1" / "identity" / "cluster.json"
        await wait_until(
            lambda: address.exists() and cluster.endpoints in address.read_text(),
            "the router to write its address",
            timeout_seconds=TIMEOUT_S,
            needs=[router],
        )
        await operator.until("operator ann", "login", "--name=ann", "--data-dir=router-1")
        await operator.until("leader", "status")
        yield operator


async def record(recording: Path) -> None:
    """Run a secured cluster, and keep the directories of its members."""
    with tempfile.TemporaryDirectory() as temporary:
        directory, key = Path(temporary), new_key()
        root = root_certificate(
            COMMON_NAME, key.public_key(), key, time.time(), AUTHORITY_LIFETIME_S
        )
        write_whole(directory / "ca.pem", Authority(root, key).pem)
        write_whole(directory / "ca-key.pem", key_pem(key), private=True)
        (directory / "namespace.yaml").write_text(NAMESPACE)
        settings = {
            "CONVEYOR_SECURITY__CA": str(directory / "ca.pem"),
            "CONVEYOR_SECURITY__CA_KEY": str(directory / "ca-key.pem"),
        }
        async with logged_in(directory, settings) as operator:
            await operator.run("apply", "-f", "namespace.yaml")
            await operator.join_sidecar()
            await operator.run("revoke", "operator", "bob", "--force", "--reason=left the team")
            await operator.run("backup", "cluster.backup", "--identity=router-1/identity")
            await operator.run("token", "create", "--reader", "--uses=5")  # only in the Raft log
        (directory / "facts.json").write_text(json.dumps({"recorded_at": int(time.time())}) + "\n")
        ignore = shutil.ignore_patterns(*OF_PROCESSES, "logs", "ca*.pem", "namespace.yaml")
        shutil.copytree(directory, recording, ignore=ignore)
