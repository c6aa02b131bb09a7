"""The commands of docs/security.md, run on separate machines, build a secured cluster."""

from __future__ import annotations

import asyncio
import json
import re
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa
import pytest
from harness import namespaces
from harness.apps import app
from harness.namespaces import Host
from harness.typed_machines import PLACES, TOKEN, Machines, typed_machines
from harness.typed_pages import ROOT, section

from conveyor_control.cluster_server import ClusterServer
from conveyor_control.errors import ScanError
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import ADDRESS_KEY, PeerChannels
from conveyor_control.scan.arrow_tables import ArrowTables
from conveyor_control.scan.client import remote_scan_client
from conveyor_control.scan.query_handler import QueryHandlerSlot
from conveyor_control.scan.service import RemoteScanService
from conveyor_control.tls import ClusterTls
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.testing.certificates import Authority

CONSOLE = r"(?s)```console\n.*?```"
COUNT = 500
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sample}
spec: {source: numbers, steps: [label], sink: append}
"""
SOURCE = f"PORT=50051 NUMBERS_COUNT={COUNT} {' '.join(app('numbers_source'))} 2> source.log &"
SINK = f"PORT=50052 APPEND_OUTPUT=written {' '.join(app('append_sink'))} 2> sink.log &"
MARKER = b'"offset"'
"""Bytes that every record contains on the wire."""
_EVERYTHING = socket.htons(3)


@pytest.fixture(autouse=True, scope="module")
def possible() -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with typed_machines(tmp_path) as made:
        yield made


@contextmanager
def captured(host: Host) -> Iterator[bytearray]:
    """Collect everything that a machine sends and receives over its network."""
    content = bytearray()

    def listen() -> socket.socket:
        made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, _EVERYTHING)
        made.bind(("eth0", 0))
        made.settimeout(0.2)
        return made

    ended = threading.Event()
    wire = host.within(listen)

    def collect() -> None:
        while not ended.is_set():
            try:
                content.extend(wire.recv(65_536))
            except TimeoutError:
                continue

    thread = threading.Thread(target=collect)
    thread.start()
    try:
        yield content
    finally:
        ended.set()
        thread.join()
        wire.close()


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_cluster_secures_itself(machines: Machines, tmp_path: Path) -> None:
    """No certificate is made by hand, no record is readable on the network, and a client without a
    certificate is rejected.
    """
    machines.type_page((ROOT / "docs" / "security.md").read_text())
    sidecar = (
        "CLUSTER_ENDPOINT=10.0.0.2:50051 NAMESPACE=shop CONVEYOR_DISCOVERY__INTERVAL_MS=500"
        f" CONVEYOR_JOIN={TOKEN}… conveyor-sidecar 2> sidecar.log &"
    )
    machines.type("one", "conveyor token create --sidecar --namespace shop --uses 4")
    for place in ("five", "six", "seven", "eight"):
        machines.type(place, sidecar)
    for place, name in (("four", "numbers_source"), ("six", "label_transform")):
        machines.type(place, f"PORT=50051 NUMBERS_COUNT={COUNT} {' '.join(app(name))} &")
    output = tmp_path / "written"
    machines.type("eight", f"PORT=50052 APPEND_OUTPUT={output} {' '.join(app('append_sink'))} &")
    (tmp_path / "sample.yaml").write_text(PIPELINE.replace("sample", "sample, namespace: shop"))

    with captured(machines.hosts["six"]) as seen:
        machines.type("one", f"conveyor apply -f {tmp_path}/sample.yaml")
        machines.type(
            "one", "for _ in {1..120}; do conveyor get pipelines | grep -q Completed && break; done"
        )
    expected = {f"{part} {n}" for part in "ab" for n in range(COUNT) if n % 10 != 9}
    assert output.exists(), machines.type("one", "conveyor why shop/sample; conveyor status")
    assert set(output.read_text().splitlines()) == expected
    assert len(seen) > 10_000
    for plain in (MARKER, b"a 123", b"numbers", b"sample", b"RegisterSidecar"):
        assert plain not in seen

    stranger = "env HOME=/nonexistent conveyor -e 10.0.0.1:50051 --timeout 2 get pipelines 2>&1"
    assert "cannot connect to router" in " ".join(machines.type("five", stranger))
    members = "conveyor raft members -e 10.0.0.1:50052 --identity data/identity | grep -c voter"
    assert machines.type("one", members) == ["3"]

    # The token is used up, and a second worker does not need it.
    machines.type("five", "kill $!; wait $!")
    machines.type("five", "WORKERS=2 " + re.sub(r"CONVEYOR_JOIN=\S+ ", "", sidecar))
    worker = "conveyor get sidecars | grep -qE '[0-9a-f]{12}-2 ' && echo there && break"
    said = machines.type("one", f"for _ in {{1..60}}; do {worker}; sleep 0.5; done")
    assert said == ["there"], machines.type("five", "cat sidecar.log")


def until_completed(machines: Machines, count: int = 1) -> None:
    """Wait until `count` pipelines have completed."""
    ended = f"[ $(conveyor get pipelines | grep -c Completed) = {count} ] && echo ended && break"
    said = machines.type("one", f"for _ in {{1..120}}; do {ended}; sleep 0.5; done")
    assert said == ["ended"], machines.type("one", "conveyor get pipelines; conveyor status")


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_readme_makes_a_secured_cluster_of_five_namespaces(
    machines: Machines, tmp_path: Path
) -> None:
    """The quick start needs no security setting. Each namespace has its own machine and
    pipeline.
    """
    part = section("docs/security.md", "Quick start")
    assert not re.search("INSECURE|SECURITY|--tls", part)
    routers, sidecar = re.findall(CONSOLE, part)
    machines.type_page(routers)
    names = dict(zip(PLACES[3:], ("shop", "bank", "mail", "fleet", "lab"), strict=True))
    for place, name in names.items():
        machines.type(place, SOURCE)
        machines.type(place, SINK)
        machines.type_page(sidecar.replace("four$", f"{place}$").replace("shop", name))
        pipeline = PIPELINE.replace("steps: [label], ", "")
        (tmp_path / f"{name}.yaml").write_text(
            pipeline.replace("sample", f"sample, namespace: {name}")
        )
        machines.type("one", f"conveyor apply -f ../{name}.yaml")
    until_completed(machines, len(names))

    expected = sorted(f"{part} {n}" for part in "ab" for n in range(COUNT))
    for place in names:
        assert sorted(set((tmp_path / place / "written").read_text().splitlines())) == expected
    listed = json.loads("".join(machines.type("one", "conveyor get sidecars -o json")))["items"]
    assert {one["namespace"]: one["endpoint"] for one in listed} == {
        name: f"{machines.hosts[place].address}:9091" for place, name in names.items()
    }
    members = "conveyor raft members -e 10.0.0.1:50052 --identity data/identity | grep -c voter"
    assert machines.type("one", members) == ["3"]
    stranger = "conveyor -e 10.0.0.1:50051 --timeout 2 get pipelines 2>&1"
    assert "cannot connect to router" in " ".join(machines.type("four", stranger))
    scanned = json.loads("".join(machines.type("one", "conveyor scan dead_letters -o json")))
    assert (scanned["rows"], scanned["missing"]) == ([], [])


@pytest.mark.long
@pytest.mark.timeout(200)
def test_nodes_scan_each_other_with_the_certificates_that_routers_have(
    machines: Machines, tmp_path: Path
) -> None:
    """One node created the CA and the other joined with a token. A foreign certificate gets no
    rows.
    """
    routers, _ = re.findall(CONSOLE, section("docs/security.md", "Quick start"))
    machines.type_page(routers)
    rows = pa.table({"n": range(500_000)})  # large enough for a dedicated connection

    def identity(place: str) -> ClusterTls:
        files = IdentityFiles.within(tmp_path / place / "data" / "identity")
        return ClusterTls.from_files(files.certificate, files.key, files.authorities, "conveyor")

    async def scanned(reader: ClusterTls) -> pa.Table:
        tls, slot = identity("two"), QueryHandlerSlot(ArrowTables({"t": lambda: rows}))
        server = ClusterServer(RemoteScanService(slot, tls).add_to, tls=tls)
        known, channels = InMemoryKv(NodeId(1)), PeerChannels(reader)
        known.seed(NodeId(2), ADDRESS_KEY, await server.start("127.0.0.1:0"))
        try:
            stream = await remote_scan_client(channels, known, NodeId(2), "t")
            assert stream is not None
            async with stream:
                return pa.Table.from_batches([batch async for batch in stream], stream.schema)
        finally:
            await channels.close()
            await server.stop()

    assert asyncio.run(scanned(identity("one"))).equals(rows)
    other = Authority("other")
    foreign = other.issue_node(1)
    believed = (tmp_path / "one" / "data" / "identity" / "authorities.pem").read_bytes()
    stranger = ClusterTls.from_pem(
        foreign.certificate, foreign.key, believed + other.pem, "conveyor"
    )
    with pytest.raises(ScanError, match="node 2"):
        asyncio.run(scanned(stranger))


@pytest.mark.long
@pytest.mark.timeout(200)
@pytest.mark.parametrize("secured", [True, False], ids=["secured", "open"])
@pytest.mark.parametrize("streams", ["true", "false"])
def test_records_are_seen_on_the_network_only_where_it_is_open(
    machines: Machines, tmp_path: Path, streams: str, *, secured: bool
) -> None:
    """On both transports. The unsecured cluster shows that the capture can find records."""
    for place in ("one", "four", "five"):
        machines.type(place, "export CONVEYOR_ENDPOINT=10.0.0.1:50051 " + ("" if secured else OPEN))
    machines.type("one", re.sub(r" --peers \S+", "", ROUTER.format(n=1)))
    if secured:
        machines.type("one", "until conveyor login --data-dir data > /dev/null; do sleep 0.5; done")
        machines.type("one", "conveyor token create --sidecar --uses 2")
    machines.type("four", SOURCE)
    machines.type("five", SINK)
    (tmp_path / "plain.yaml").write_text(PIPELINE.replace("steps: [label], ", ""))
    with captured(machines.hosts["five"]) as seen:
        for place in ("four", "five"):
            join = f"CONVEYOR_JOIN={TOKEN}… " if secured else ""
            machines.type(place, f"{join}CONVEYOR_DATA_PLANE__STREAM_CARRIER={streams} {SIDECAR}")
        machines.type("one", "until conveyor apply -f ../plain.yaml; do sleep 0.5; done")
        until_completed(machines)
    assert len(set((tmp_path / "five" / "written").read_text().splitlines())) == 2 * COUNT
    log = (tmp_path / "four" / "sidecar.log").read_text()
    assert ("to 10.77.0.5:9091 over the stream transport" in log) == (streams == "true")
    assert len(seen) > 10_000
    for plain in (MARKER, b"numbers", b"sample"):
        assert (plain in seen) == (not secured), plain


ROUTER = (
    "conveyor-router --node-id {n} --listen-addr 10.0.0.{n}:50051 --raft-addr 10.0.0.{n}:50052"
    " --peers 10.0.0.1:50052,10.0.0.2:50052,10.0.0.3:50052 2>> router.log & ROUTER=$!"
)
SIDECAR = (
    "CLUSTER_ENDPOINT=10.0.0.1:50051,10.0.0.2:50051 CONVEYOR_DISCOVERY__INTERVAL_MS=500"
    " conveyor-sidecar 2>> sidecar.log & SIDECAR=$!"
)
OPEN = "CONVEYOR_INSECURE=true "
SECURED = "CONVEYOR_SECURITY__CA=../ca/ca.pem CONVEYOR_SECURITY__CA_KEY=../ca/ca-key.pem "


@pytest.mark.long
@pytest.mark.timeout(200)
def test_an_open_cluster_becomes_a_secured_one(machines: Machines, tmp_path: Path) -> None:
    """Follows the steps of docs/security.md while a pipeline runs; every record arrives."""
    routers, count = ("one", "two", "three"), 8_000
    steady = "PORT=50051 NUMBERS_PER_SECOND=300"
    for number, place in enumerate(routers, 1):
        machines.type(place, OPEN + ROUTER.format(n=number))
    machines.type("four", f"{steady} NUMBERS_COUNT={count} {' '.join(app('numbers_source'))} &")
    output = tmp_path / "written"
    machines.type("five", f"PORT=50052 APPEND_OUTPUT={output} {' '.join(app('append_sink'))} &")
    for place in ("four", "five"):
        machines.type(place, SIDECAR)
    (tmp_path / "plain.yaml").write_text(PIPELINE.replace("steps: [label], ", ""))
    machines.type("one", "export CONVEYOR_ENDPOINT=10.0.0.1:50051,10.0.0.2:50051,10.0.0.3:50051")
    apply = f"until conveyor apply -f {tmp_path}/plain.yaml > apply.txt 2>&1; do sleep 1; done"
    machines.type("one", apply)
    machines.type("one", f"until [ -s {output} ]; do sleep 0.2; done")

    machines.type("one", "conveyor authority ../ca")
    for number, place in enumerate(routers, 1):
        machines.type(place, "kill $ROUTER; wait $ROUTER")
        machines.type(place, SECURED + ROUTER.format(n=number))
    machines.type("one", "until conveyor login --data-dir data > /dev/null; do sleep 0.5; done")
    create = "until conveyor token create --sidecar --uses 2 2> /dev/null; do sleep 0.5; done"
    machines.type("one", create)
    for place in ("four", "five"):
        machines.type(place, "kill $SIDECAR; wait $SIDECAR")
        machines.type(place, f"CONVEYOR_JOIN={TOKEN}… {SIDECAR}")
    ended = (
        "for _ in {1..240}; do conveyor get pipelines | grep -q Completed && break; sleep 0.5; done"
    )
    machines.type("one", ended)
    written = set(output.read_text().splitlines())
    assert written == {f"{part} {n}" for part in "ab" for n in range(count)}, len(written)


CALLS = """
import asyncio, sys
from pathlib import Path
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles

async def main(router, directory, stop):
    security = CallSecurity.to_routers(Credentials(IdentityFiles.within(directory), "conveyor"))
    good, bad = 0, []
    async with LeaderChannel([router], security=security) as channel:
        admin = RouterAdminClient(channel)
        while not stop.exists():
            try:
                await admin.list_pipelines()
                good += 1
            except ControlError as error:
                bad.append(str(error))
            await asyncio.sleep(0.02)
    print(good, "good,", len(bad), "failed", *bad[:3])

asyncio.run(main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])))
"""
FILES = " ".join(
    f"CONVEYOR_SECURITY__{name}={{folder}}/{file}.pem"
    for name, file in (("CERTIFICATE", "certificate"), ("KEY", "key"), ("CA", "authorities"))
)


@pytest.mark.long
@pytest.mark.timeout(200)
@pytest.mark.parametrize("streams", ["true", "false"])
def test_an_authority_is_replaced_under_load(
    machines: Machines, tmp_path: Path, streams: str
) -> None:
    """No call fails and every record arrives, on both transports, during each step of a
    rotation.
    """
    count, folders = 8_000, {name: tmp_path / "of" / name for name in ("1", "a", "b", "ann")}
    everybody = {
        "1": Principal(Role.ROUTER, "1"),
        "a": Principal(Role.SIDECAR, "a", "default"),
        "b": Principal(Role.SIDECAR, "b", "default"),
        "ann": Principal(Role.OPERATOR, "ann"),
    }
    first, second = Authority("first"), Authority("second")

    def hand_out(issuer: Authority, authorities: bytes) -> None:
        for name, who in everybody.items():
            files = IdentityFiles.within(folders[name])
            issued = issuer.issue(uris=[who.uri("conveyor")], dns_names=who.dns_names("conveyor"))
            write_whole(files.authorities, authorities)
            write_whole(files.key, issued.key, private=True)
            write_whole(files.certificate, issued.certificate)

    hand_out(first, first.pem)
    Cluster("conveyor", ("10.77.0.1:50051",)).write(folders["ann"])
    machines.type(
        "one",
        f"{FILES.format(folder=folders['1'])} conveyor-router --node-id 1"
        " --listen-addr 10.0.0.1:50051 --raft-addr 10.0.0.1:50052 2> router.log &",
    )
    output = tmp_path / "written"
    steady = f"PORT=50051 NUMBERS_PER_SECOND=300 NUMBERS_COUNT={count}"
    source = f"{steady} {' '.join(app('numbers_source'))}"
    sink = f"PORT=50052 APPEND_OUTPUT={output} {' '.join(app('append_sink'))}"
    for place, name, service in (("four", "a", source), ("five", "b", sink)):
        machines.type(place, f"{service} &")
        machines.type(
            place,
            f"{FILES.format(folder=folders[name])} SIDECAR_ID={name}"
            " CLUSTER_ENDPOINT=10.0.0.1:50051 CONVEYOR_DISCOVERY__INTERVAL_MS=500"
            f" CONVEYOR_DATA_PLANE__STREAM_CARRIER={streams} conveyor-sidecar 2> sidecar.log &",
        )
    (tmp_path / "plain.yaml").write_text(PIPELINE.replace("steps: [label], ", ""))
    (tmp_path / "calls.py").write_text(CALLS)
    machines.type("two", f"export CONVEYOR_IDENTITY={folders['ann']}")
    machines.type("two", f"until conveyor apply -f {tmp_path}/plain.yaml; do sleep 0.5; done")
    machines.type("two", f"until [ -s {output} ]; do sleep 0.2; done")
    calls = f"{sys.executable} {tmp_path}/calls.py 10.0.0.1:50051 {folders['ann']} {tmp_path}/stop"
    machines.type("two", f"{calls} > calls.txt 2>&1 & CALLS=$!")

    both = first.pem + second.pem
    for issuer, authorities in (
        (first, first.pem),
        (first, both),
        (second, both),
        (second, second.pem),
    ):
        hand_out(issuer, authorities)
        machines.type("two", "sleep 4")
    written = len(output.read_text().splitlines())
    assert written < 2 * count, "the load has ended before the last step"
    (tmp_path / "stop").touch()
    (said,) = machines.type("two", "wait $CALLS; cat calls.txt")
    assert re.fullmatch(r"\d{2,} good, 0 failed", said), said
    ended = (
        "for _ in {1..240}; do conveyor get pipelines | grep -q Completed && break; sleep 0.5; done"
    )
    machines.type("two", ended)
    lines = set(output.read_text().splitlines())
    assert lines == {f"{part} {n}" for part in "ab" for n in range(count)}, len(lines)
    log = (tmp_path / "four" / "sidecar.log").read_text()
    opened = log.count("to 10.77.0.5:9091 over the stream transport")
    assert opened >= 2 if streams == "true" else not opened  # reopened in the last step
