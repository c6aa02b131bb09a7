"""One-way packet loss and DNS failures while records flow."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import namespaces
from harness.apps import app
from harness.name_server import name_server
from harness.namespaces import network
from harness.pods import Pods, ready
from harness.steady_flow import PIPELINE, SteadyFlow

from conveyor_cli.processes import LocalCluster, wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(600)]

SETTINGS = {
    "HEARTBEAT_INTERVAL_SECS": "1",
    "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    "CONVEYOR_REGISTRY__SIDECAR_HEARTBEAT_SECS": "1",
    "CONVEYOR_REGISTRY__SIDECAR_LEASE_SECS": "5",
}


@pytest.fixture(autouse=True, scope="module")
def possible() -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)


class Site:
    """Pods for a router, a source and a sink, and the record count of their pipeline."""

    def __init__(self, pods: Pods, flow: SteadyFlow, endpoint: str) -> None:
        self.pods, self.flow, self.endpoint = pods, flow, endpoint

    async def begin(self) -> None:
        """Start the services and their sidecars, and wait until records flow."""
        self.pods.start(1, "endless", app("endless_source"), PORT="50051")
        self.pods.start(2, "append", app("append_sink"), PORT="50051")
        for pod in (1, 2):
            self.pods.sidecar(pod, CLUSTER_ENDPOINT=self.endpoint)
        manifest = self.pods.cluster.directory / "steady.yaml"
        manifest.write_text(PIPELINE)
        code, said = await self.pods.conveyor(0, self.endpoint, "apply", "-f", str(manifest))
        assert code == 0, said
        await self.flow.goes_on()

    async def tells(self, words: str, *arguments: str) -> None:
        """Repeat a `conveyor` command until its output contains `words`."""

        async def told() -> bool:
            return words in (await self.pods.conveyor(0, self.endpoint, *arguments))[1]

        await wait_until(told, f"{words!r} of {arguments}", timeout_seconds=90)

    async def end(self) -> None:
        """End the source; every record must be there."""

        async def completed() -> bool:
            return (
                "Completed" in (await self.pods.conveyor(0, self.endpoint, "get", "pipelines"))[1]
            )

        await self.flow.ends_well(completed)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    flow = SteadyFlow(tmp_path)
    with network(6) as hosts, LocalCluster(tmp_path, SETTINGS | flow.environment) as cluster:
        yield Site(Pods(cluster, hosts), flow, "conveyor-router:50051")


async def test_packets_that_are_lost_one_way_cost_no_record(site: Site) -> None:
    """One-way loss between two sidecars, or between a sidecar and a router, loses no record."""
    hosts = site.pods.hosts
    await ready(site.pods.router())
    await site.begin()
    for source, target in ((1, 2), (2, 1)):
        hosts[target].filter.drop({hosts[source].address: 100})
        await site.tells("cannot connect to stage append on edge", "why", "steady")
        hosts[target].filter.drop({})
        await site.flow.goes_on()
    for source, target in ((2, 0), (0, 2)):
        hosts[target].filter.drop({hosts[source].address: 100})
        await site.tells("stage append has no instance", "why", "steady")
        hosts[target].filter.drop({})
        await site.flow.goes_on()
    await site.end()


async def test_routers_that_hear_each_other_one_way_only_go_on(site: Site) -> None:
    """Changes are still committed while one link between routers drops packets in one direction."""
    pods, hosts, places = site.pods, site.pods.hosts, (0, 3, 4)
    names = {f"router-{number}": pod for number, pod in enumerate(places, 1)}
    pods.name(names)
    site.endpoint = ",".join(f"{name}:50051" for name in names)
    await ready(*pods.routers(places))
    await site.begin()
    manifest = pods.cluster.directory / "changed.yaml"
    for number, (source, target) in enumerate([(0, 3), (3, 4), (4, 0)]):
        hosts[target].filter.drop({hosts[source].address: 100})
        letters = f"append, deadLetters: {{keep: {number + 1}d}}}}"
        manifest.write_text(PIPELINE.replace("append}", letters))
        await site.tells("updated", "apply", "-f", str(manifest))
        await site.flow.goes_on()
        hosts[target].filter.drop({})
    await site.tells("3 of 3 routers", "doctor")
    await site.end()


async def test_without_names_records_flow_and_new_sidecars_wait(site: Site) -> None:
    """Records flow during a DNS outage, and a restarted sidecar waits until it ends."""
    *pods, names = site.pods.hosts
    known = {"conveyor-router.default.svc.cluster.local": pods[0].address}
    with name_server([names, *pods], known):
        await ready(site.pods.router())
        await site.begin()
        for pod in pods:
            pod.filter.drop({names.address: 100})
        await site.flow.goes_on()
        sidecar = site.pods.cluster.processes["sidecar-2"]
        sidecar.kill()
        sidecar.start()
        await wait_until(
            lambda: "conveyor-router:50051: Temporary failure in name resolution" in sidecar.tail(),
            "what it waits for",
            timeout_seconds=60,
        )
        for pod in pods:
            pod.filter.drop({})
        await site.flow.goes_on()
        await site.end()
