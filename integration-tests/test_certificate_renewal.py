"""Certificates that the cluster has issued end, and so does its authority, while records flow."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography import x509
from harness import namespaces
from harness.apps import app
from harness.steady_flow import PIPELINE, SteadyFlow
from harness.typed_machines import TOKEN, Machines, typed_machines

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(400)]
LIFE_S = 30
"""Raft looks at its files every ten seconds, and has to find the new ones in time."""
ROUTERS = ("one", "two", "three")
SIDECARS = {"four": "endless_source", "five": "append_sink"}
ROUTER = (
    f"{' '.join(app('short_certificates', 'router'))} --node-id {{n}}"
    " --listen-addr 10.0.0.{n}:50051 --raft-addr 10.0.0.{n}:50052 {join} 2>> router.log & ROUTER=$!"
)
SIDECAR = (
    f"CLUSTER_ENDPOINT=10.0.0.1:50051 CONVEYOR_JOIN={TOKEN}… CONVEYOR_DATA_DIR=data"
    f" CONVEYOR_DISCOVERY__INTERVAL_MS=500 {' '.join(app('short_certificates', 'sidecar'))}"
    " 2>> sidecar.log & SIDECAR=$!"
)
HOLDERS = {
    **dict.fromkeys((*ROUTERS, *SIDECARS), "data/identity"),
    "six": ".config/conveyor/identity",
}
"""Where each machine has its certificate; on the last one an operator works."""
THREE_ROUTERS = (
    "for _ in {1..90}; do conveyor status 2>&1 | grep -c follower | grep -x 2 && break; sleep 0.5;"
    " done"
)


class Cluster:
    """Three routers, a pipeline between two sidecars, and an operator, all in by tokens."""

    def __init__(self, machines: Machines, directory: Path) -> None:
        self.type = machines.type
        self.flow = SteadyFlow(directory)
        self._directory = directory

    def start(self, *, streams: str, life_s: int = LIFE_S) -> None:
        for place in ROUTERS:
            self.type(place, f"export CERTIFICATE_SECONDS={life_s}")
        self.type("one", ROUTER.format(n=1, join=""))
        self.type("one", "until conveyor login --data-dir data 2> /dev/null; do sleep 0.5; done")
        self.type("one", "conveyor token create --router --uses 2")
        for number in (2, 3):
            self.type(ROUTERS[number - 1], ROUTER.format(n=number, join=f"--join {TOKEN}…"))
        assert self.type("one", THREE_ROUTERS) == ["2"]
        self.type("one", "conveyor token create --sidecar --uses 2")
        told = " ".join(f"{name}={value}" for name, value in self.flow.environment.items())
        for place, service in SIDECARS.items():
            self.type(place, f"export CONVEYOR_DATA_PLANE__STREAM_CARRIER={streams}")
            self.type(place, f"PORT=50051 {told} {' '.join(app(service))} > service.log 2>&1 &")
            self.type(place, SIDECAR)
        self.type("one", "conveyor token create --operator")
        self.type("six", f"conveyor login --name ann {TOKEN}…")
        (self._directory / "steady.yaml").write_text(PIPELINE)
        self.type("six", "conveyor apply -f ../steady.yaml")

    def read(self, place: str, name: str) -> list[x509.Certificate]:
        path = self._directory / place / HOLDERS[place] / f"{name}.pem"
        return x509.load_pem_x509_certificates(path.read_bytes())

    async def outlive_certificates(self) -> None:
        """Have records flow and commands answered until all certificates of now have expired."""
        ends = max(self.read(place, "certificate")[0].not_valid_after_utc for place in HOLDERS)
        assert ends.timestamp() <= time.time() + LIFE_S
        expired = False
        while not expired:
            expired = time.time() > ends.timestamp() + 2
            await self.flow.goes_on(timeout_seconds=20)
            said = self.type("six", "conveyor get pipelines && echo answered")
            assert said[-1] == "answered", said
            await asyncio.sleep(1)
        for place in HOLDERS:
            assert self.read(place, "certificate")[0].not_valid_after_utc > ends, place

    def restart_routers(self, authorities: str, key: str) -> None:
        """One after the other, with an authority in files."""
        for number, place in enumerate(ROUTERS, 1):
            self.type(place, "kill $ROUTER; wait $ROUTER")
            files = f"CONVEYOR_SECURITY__CA=../{authorities} CONVEYOR_SECURITY__CA_KEY=../{key} "
            self.type(place, files + ROUTER.format(n=number, join=""))
            assert self.type("six", THREE_ROUTERS) == ["2"]

    async def ends_well(self, place: str = "six") -> None:
        async def completed() -> bool:
            return "Completed" in " ".join(self.type(place, "conveyor get pipelines"))

        await self.flow.ends_well(completed)


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    if reason := namespaces.why_not():
        pytest.skip(reason)
    with typed_machines(tmp_path) as machines:
        yield Cluster(machines, tmp_path)


@pytest.mark.parametrize("streams", ["true", "false"])
async def test_everybody_renews_his_certificate_while_he_runs(
    cluster: Cluster, streams: str
) -> None:
    """Routers, sidecars and the command, over either carrier: nothing is lost, no command fails."""
    cluster.start(streams=streams)
    await cluster.flow.goes_on()
    await cluster.outlive_certificates()
    assert cluster.type("six", "conveyor status | grep -c follower") == ["2"]
    await cluster.ends_well()


async def test_the_authority_that_the_cluster_has_made_is_replaced(cluster: Cluster) -> None:
    """By the steps of docs/security.md; no sidecar is restarted, and nobody logs in again."""
    cluster.start(streams="true")
    await cluster.flow.goes_on()
    for command in (
        "conveyor authority ../new",
        "cp data/identity/authorities.pem ../old.pem",
        "cp data/identity/authority-key.pem ../old.key",
        "cat ../old.pem ../new/ca.pem > ../old-new.pem",
        "cat ../new/ca.pem ../old.pem > ../new-old.pem",
    ):
        cluster.type("one", command)
    (old,) = cluster.read("one", "authorities")
    for authorities, key in (
        ("old-new.pem", "old.key"),
        ("new-old.pem", "new/ca-key.pem"),
        ("new/ca.pem", "new/ca-key.pem"),
    ):
        cluster.restart_routers(authorities, key)
        await cluster.outlive_certificates()
    for place in HOLDERS:
        (believed,) = cluster.read(place, "authorities")
        assert believed != old
        cluster.read(place, "certificate")[0].verify_directly_issued_by(believed)
    await cluster.ends_well()


async def test_an_authority_that_was_stolen_is_dropped_at_once(cluster: Cluster) -> None:
    """By the steps of docs/security.md: the pipeline pauses, and loses nothing."""
    cluster.start(streams="true", life_s=3_600)
    await cluster.flow.goes_on()
    cluster.type("one", "conveyor authority ../new")
    files = "CONVEYOR_SECURITY__CA=../new/ca.pem CONVEYOR_SECURITY__CA_KEY=../new/ca-key.pem "
    for number, place in enumerate(ROUTERS, 1):
        cluster.type(place, "kill $ROUTER; wait $ROUTER")
        cluster.type(place, files + ROUTER.format(n=number, join=""))
    started = "cmp -s data/identity/authority-key.pem ../new/ca-key.pem"
    cluster.type("one", f"until {started}; do sleep 0.2; done; conveyor login --data-dir data")
    assert cluster.type("one", THREE_ROUTERS) == ["2"]
    refused = " ".join(cluster.type("six", "conveyor --timeout 2 get pipelines"))
    assert "cannot be reached" in refused
    assert cluster.read("six", "certificate")[0].not_valid_after_utc.timestamp() > time.time()
    cluster.type("one", "conveyor token create --sidecar --uses 2")
    for place in SIDECARS:
        cluster.type(place, "kill $SIDECAR; wait $SIDECAR; rm -r data/identity")
        cluster.type(place, SIDECAR)
    await cluster.flow.goes_on()
    await cluster.ends_well("one")
