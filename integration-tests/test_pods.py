"""Sidecars run in Kubernetes-like pods, with their own networks and one router DNS name.

They get only the variables of the specification's deployment, and must ignore the HTTP proxy in
their environment.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import namespaces
from harness.apps import app
from harness.namespaces import network
from harness.pods import ROUTERS, Pods, ready

from conveyor_cli.processes import LocalCluster, LocalProcess, program, wait_until
from conveyor_sdk.carrier.wildcard import WILDCARDS, wildcard_socket

COUNT = 200
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sample}
spec: {source: numbers, steps: [label], sink: append}
"""


@pytest.fixture(autouse=True, scope="module")
def possible() -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    proxies = dict.fromkeys(("http_proxy", "https_proxy"), "http://127.0.0.1:1")
    with network(4) as hosts, LocalCluster(tmp_path, proxies) as cluster:
        yield Pods(cluster, hosts)


async def first_line(process: LocalProcess) -> str:
    """Wait for the first line of a log, and return its message."""
    await wait_until(lambda: bool(process.tail()), "a line in the log", needs=[process])
    return str(json.loads(process.log.read_text().splitlines()[0])["event"])


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_sample_runs_as_it_stands(pods: Pods, tmp_path: Path) -> None:
    """Services on the same port in two pods form a pipeline, with only the router set insecure.

    A sidecar that starts before the router logs what it is waiting for.
    """
    output = tmp_path / "written"
    pods.start(1, "numbers", app("numbers_source"), PORT="50051", NUMBERS_COUNT=str(COUNT))
    pods.start(1, "append", app("append_sink"), PORT="50052", APPEND_OUTPUT=str(output))
    pods.start(2, "label", app("label_transform"), PORT="50051")
    early = pods.sidecar(1)
    assert "or start the routers with CONVEYOR_INSECURE=true" in await first_line(early)
    await ready(pods.router())
    sidecars = [early, pods.sidecar(2)]
    (tmp_path / "sample.yaml").write_text(PIPELINE)
    conveyor = [program("conveyor"), f"--endpoint={ROUTERS}:50051", "apply"]
    applied = pods.start(0, "apply", [*conveyor, f"--filename={tmp_path / 'sample.yaml'}"])
    assert applied.join(30) == 0, applied.tail()
    expected = {f"{part} {n}" for part in "ab" for n in range(COUNT) if n % 10 != 9}
    await wait_until(
        lambda: output.exists() and set(output.read_text().splitlines()) == expected,
        "all records",
        timeout_seconds=60,
        needs=sidecars,
    )


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_sidecar_opens_itself_only_where_its_user_left_that_to_the_routers(
    pods: Pods,
) -> None:
    """A sidecar stays on loopback if its user forbids plaintext or no router permits it.

    The Raft port stands in for a router of an earlier release, since neither reports the setting.
    """
    waiting = pods.start(
        1, "waiting", [program("conveyor-sidecar")], CLUSTER_ENDPOINT=f"{ROUTERS}:50051"
    )
    await first_line(waiting)
    assert waiting.stop() == 0
    await ready(pods.router())
    refusing = pods.sidecar(1, CONVEYOR_INSECURE="false")
    untold = pods.sidecar(2, CLUSTER_ENDPOINT=f"{ROUTERS}:50052")
    assert "listens on 127.0.0.1, port 9091" in await first_line(refusing)
    assert "do not trust the network" in await first_line(untold)
    await wait_until(lambda: "listens on 127.0.0.1, port" in untold.tail(), "it", needs=[untold])
    untold.kill()  # it would try to leave a cluster that it never found


@pytest.mark.parametrize("wildcard", WILDCARDS)
def test_a_wildcard_means_both_families(wildcard: str) -> None:
    """A wildcard address listens on both IPv4 and IPv6, as it does in gRPC."""
    with network(1) as (host,):

        def reached() -> None:
            with wildcard_socket(wildcard, 0) as listening:  # type: ignore[union-attr]
                port = listening.getsockname()[1]
                for address in ("127.0.0.1", "::1", host.address):
                    socket.create_connection((address, port), timeout=5).close()

        host.within(reached)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_router_that_comes_back_under_another_address_is_found_at_once(pods: Pods) -> None:
    """The other routers find a moved router while packets to its old address are dropped."""
    names = {f"router-{node}": node - 1 for node in (1, 2, 3)}
    pods.name(names)
    peers = {"CONVEYOR_PEERS": ",".join(f"{name}:50052" for name in names)}
    routers = [pods.router(pod + 1, pod, name, **peers) for name, pod in names.items()]
    await ready(*routers)
    routers[2].kill()
    pods.hosts[2].filter.drop({host.address: 100 for host in pods.hosts})
    pods.name(names | {"router-3": 3})
    back = pods.router(3, 3, "router-3", **peers)
    await wait_until(lambda: "listens" in back.tail(), "its start", needs=[back])
    await wait_until(lambda: '"ready"' in back.tail(), "a leader", needs=[back], timeout_seconds=10)
