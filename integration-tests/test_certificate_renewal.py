"""Certificates and the cluster's CA expire while records flow."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography import x509
from harness import namespaces, wall_clock
from harness.apps import app
from harness.steady_flow import PARTITIONS, PIPELINE, SteadyFlow
from harness.typed_machines import PLACES, TOKEN, Machines, typed_machines

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(400)]
DAY_S = 86_400
LIFE_S = 30
"""Raft reloads its files every ten seconds, and must find the new ones in time."""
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
"""The identity directory of each machine. The last machine is an operator's."""
THREE_ROUTERS = (
    "for _ in {1..90}; do conveyor status 2>&1 | grep -c follower | grep -x 2 && break; sleep 0.5;"
    " done"
)


class Cluster:
    """Three routers, two sidecars and an operator, all joined with tokens."""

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

    def shared_clock(self, *places: str) -> wall_clock.WallClock:
        """Return a wall clock for all processes started later on these machines."""
        library = wall_clock.build(self._directory)
        if isinstance(library, str):
            pytest.skip(library)
        clock = wall_clock.WallClock(library, self._directory / "clock")
        for place in places:
            for name, value in clock.environment.items():
                self.type(place, f"export {name}={value}")
        return clock

    def switch_off(self, *places: str) -> None:
        for place in places:
            process = "$ROUTER" if place in ROUTERS else "$SIDECAR"
            self.type(place, f"kill -9 {process}; wait {process}")

    def start_routers(self, settings: str = "") -> None:
        """Start all routers, and log in again on the first."""
        for number, place in enumerate(ROUTERS, 1):
            self.type(place, settings + ROUTER.format(n=number, join=""))
        self.type("one", "until conveyor login --data-dir data 2> /dev/null; do sleep 0.5; done")
        assert self.type("one", THREE_ROUTERS) == ["2"]

    async def logs(self, place: str, words: str) -> None:
        """Wait until a sidecar's log contains `words`."""
        log = self._directory / place / "sidecar.log"
        await wait_until(lambda: words in log.read_text(), words, timeout_seconds=60)

    def read(self, place: str, name: str) -> list[x509.Certificate]:
        path = self._directory / place / HOLDERS[place] / f"{name}.pem"
        return x509.load_pem_x509_certificates(path.read_bytes())

    async def outlive_certificates(self) -> None:
        """Check that records flow and commands work until all current certificates have expired."""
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
        """Restart the routers one at a time, with the CA in the given files."""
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
    """Routers, sidecars and the CLI renew their certificates without errors or lost records."""
    cluster.start(streams=streams)
    await cluster.flow.goes_on()
    await cluster.outlive_certificates()
    assert cluster.type("six", "conveyor status | grep -c follower") == ["2"]
    await cluster.ends_well()


async def test_the_authority_that_the_cluster_has_made_is_replaced(cluster: Cluster) -> None:
    """Rotating the CA as in docs/security.md needs no sidecar restart and no new login."""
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
    """Replacing a compromised CA as in docs/security.md pauses the pipeline and loses nothing."""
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
    assert "cannot connect to router" in refused
    assert cluster.read("six", "certificate")[0].not_valid_after_utc.timestamp() > time.time()
    cluster.type("one", "conveyor token create --sidecar --uses 2")
    for place in SIDECARS:
        cluster.type(place, "kill $SIDECAR; wait $SIDECAR; rm -r data/identity")
        cluster.type(place, SIDECAR)
    await cluster.flow.goes_on()
    await cluster.ends_well("one")


async def test_a_cluster_is_started_after_a_long_weekend(cluster: Cluster) -> None:
    """After all certificates expire, routers recover, and other members are told to use tokens.

    An unreachable `HTTPS_PROXY` has no effect.
    """
    clock = cluster.shared_clock(*PLACES)
    for place in PLACES:
        cluster.type(place, "export {HTTPS_PROXY,https_proxy}=http://127.0.0.1:1")
    cluster.start(streams="true", life_s=3 * DAY_S)
    await cluster.flow.goes_on()
    cluster.switch_off(*ROUTERS, *SIDECARS)
    clock.shift(4 * DAY_S)
    cluster.start_routers()
    assert "get a new one with `conveyor login`" in " ".join(cluster.type("six", "conveyor status"))
    cluster.type("four", SIDECAR.replace(f"CONVEYOR_JOIN={TOKEN}…", "") + "; wait $SIDECAR")
    await cluster.logs("four", "Set CONVEYOR_JOIN")
    cluster.type("one", "conveyor token create --sidecar --uses 2")
    for place in SIDECARS:
        cluster.type(place, SIDECAR)
    await cluster.flow.goes_on()
    await cluster.ends_well("one")


async def test_a_sidecar_whose_certificate_expires_while_it_runs_joins_again(
    cluster: Cluster,
) -> None:
    """A sidecar with a token file rejoins without a restart, and one without it logs the fix.

    The certificates expire during a long router outage. The first sidecar has two workers.
    """
    clock = cluster.shared_clock(*PLACES)
    cluster.start(streams="true", life_s=3 * DAY_S)
    await cluster.flow.goes_on()
    cluster.type("four", "kill $SIDECAR; wait $SIDECAR")
    cluster.type("four", "WORKERS=2 " + SIDECAR.replace(f"{TOKEN}…", "@../token"))
    cluster.type("five", "kill $SIDECAR; wait $SIDECAR")
    cluster.type("five", SIDECAR.replace(f"CONVEYOR_JOIN={TOKEN}…", ""))
    await cluster.flow.goes_on()
    healthy = (
        "for _ in {1..60}; do conveyor get sidecars | grep -c Healthy | grep -x 3 && break;"
        " sleep 0.5; done"
    )
    assert cluster.type("one", healthy) == ["3"]
    cluster.switch_off(*ROUTERS)
    clock.shift(4 * DAY_S)
    cluster.start_routers()
    await cluster.logs("five", "Set CONVEYOR_JOIN")
    cluster.type("one", "conveyor token create --sidecar --uses 2")
    cluster.type("one", f"echo {TOKEN}… > ../token")
    cluster.switch_off("five")
    cluster.type("five", SIDECAR)
    await cluster.logs("four", "this sidecar needs a new certificate")
    issued = "find data -name certificate.pem -newer ../token | wc -l"
    await wait_until(
        lambda: cluster.type("four", issued) == ["2"], "two certificates", timeout_seconds=90
    )
    await cluster.logs("four", '-2","event":"heartbeat works again')
    assert cluster.type("one", healthy) == ["3"]
    # Moved partitions resume from their committed positions. Each must catch up before the source
    # ends, because the source reports the offset of its last run as the number sent.
    await asyncio.sleep(3)
    seen = set(cluster.flow.written)
    await wait_until(
        lambda: {line[0] for line in set(cluster.flow.written) - seen} == set(PARTITIONS),
        "new records of each partition",
        timeout_seconds=60,
    )
    await cluster.ends_well("one")


async def test_an_authority_that_has_expired_is_replaced(cluster: Cluster) -> None:
    """A router explains how to replace an expired CA, and the pipeline then resumes."""
    clock = cluster.shared_clock(*PLACES)
    cluster.start(streams="true", life_s=3 * DAY_S)
    await cluster.flow.goes_on()
    cluster.switch_off(*ROUTERS, *SIDECARS)
    clock.shift(3_660 * DAY_S)
    cluster.type("one", ROUTER.format(n=1, join="") + "; wait $ROUTER")
    (said,) = cluster.type("one", "tail -n 1 router.log")
    assert "the certificate authority expired" in said
    assert "conveyor authority DIRECTORY" in said
    cluster.type("one", "conveyor authority ../new")
    cluster.start_routers(
        "CONVEYOR_SECURITY__CA=../new/ca.pem CONVEYOR_SECURITY__CA_KEY=../new/ca-key.pem "
    )
    cluster.type("one", "conveyor token create --sidecar --uses 2")
    for place in SIDECARS:
        cluster.type(place, SIDECAR)
    await cluster.flow.goes_on()
    await cluster.ends_well("one")


async def test_an_authority_that_was_taken_out_too_early_is_put_back(cluster: Cluster) -> None:
    """Sidecars report a CA mismatch, and reconnect without a restart once it is fixed."""
    cluster.start(streams="true", life_s=3 * DAY_S)
    await cluster.flow.goes_on()
    cluster.type("one", "conveyor authority ../new; cp data/identity/authority-key.pem ../old.key")
    cluster.type("one", "cat data/identity/authorities.pem ../new/ca.pem > ../old-new.pem")
    cluster.switch_off(*ROUTERS)
    files = "CONVEYOR_SECURITY__CA=../{} CONVEYOR_SECURITY__CA_KEY=../{} "
    for number, place in enumerate(ROUTERS, 1):
        new = files.format("new/ca.pem", "new/ca-key.pem")
        cluster.type(place, new + ROUTER.format(n=number, join=""))
        cluster.type(place, "until cmp -s {data/identity/authority,../new/ca}-key.pem; do :; done")
    await cluster.logs("four", "both sides trust the same CA")
    cluster.switch_off(*ROUTERS)
    for number, place in enumerate(ROUTERS, 1):
        both = files.format("old-new.pem", "old.key")
        cluster.type(place, both + ROUTER.format(n=number, join=""))
    assert cluster.type("six", THREE_ROUTERS) == ["2"]
    await cluster.flow.goes_on()
    await cluster.ends_well()


async def test_a_newcomer_with_a_wrong_clock_is_told_to_look_at_it(cluster: Cluster) -> None:
    """A login with the clock an hour off reports the skew and does not use up the token."""
    clock = cluster.shared_clock("two")
    cluster.type("one", "export CERTIFICATE_SECONDS=3600; " + ROUTER.format(n=1, join=""))
    cluster.type("one", "until conveyor login --data-dir data 2> /dev/null; do sleep 0.5; done")
    cluster.type("one", "conveyor token create --reader")
    for seconds, words in ((-3_600, "clocks differ"), (3_600, "clocks differ"), (0, "you are")):
        clock.shift(seconds)
        assert words in " ".join(cluster.type("two", f"conveyor login {TOKEN}…"))


async def test_a_sidecar_and_a_router_come_back_at_other_addresses(cluster: Cluster) -> None:
    """Certificates stay valid at a new address, though a router then needs `--peers`."""
    cluster.start(streams="true", life_s=3 * DAY_S)
    await cluster.flow.goes_on()
    cluster.switch_off("three", "five")
    for place, n in (("three", 3), ("five", 5)):
        cluster.type(place, f"ip a del 10.0.0.{n}/24 dev eth0; ip a add 10.0.0.{n}0/24 dev eth0")
    moved = ROUTER.format(n=3, join="--peers 10.0.0.1:50052,10.0.0.2:50052")
    cluster.type("three", moved.replace("10.0.0.3", "10.0.0.30"))
    cluster.type("five", SIDECAR)
    assert cluster.type("six", THREE_ROUTERS) == ["2"]
    await cluster.flow.goes_on()
    await cluster.ends_well()
