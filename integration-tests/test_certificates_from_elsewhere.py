"""Certificates in cert-manager's format load from files as Kubernetes and editors write them."""

from __future__ import annotations

import asyncio
import datetime
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from harness import namespaces
from harness.apps import app
from harness.steady_flow import PIPELINE, SteadyFlow
from harness.typed_machines import typed_machines

from conveyor_grpc.identity.credentials import Credentials, IdentityError
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.passes import bearer_of, make_pass
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.testing.certificates import Authority

PEM = serialization.Encoding.PEM
NAMES = ("certificate.pem", "key.pem", "authorities.pem")
FORMS: dict[str, Callable[[bytes], bytes]] = {
    "no last newline": bytes.strip,
    "CRLF": lambda block: block.replace(b"\n", b"\r\n"),
    "byte order mark": lambda block: b"\xef\xbb\xbf" + block,
    "comment": lambda block: "# Issuer: Zürich\n".encode() + block,
}
"""Transformations of each PEM block, applied before the blocks are concatenated."""
ANN = Principal(Role.OPERATOR, "ann")
FIRST_LIFE_S = 60


class Issuer:
    """An intermediate authority that issues certificates for RSA keys."""

    def __init__(self) -> None:
        self._root = Authority("root")
        self._own = Authority("intermediate", parent=self._root)

    def files(
        self, who: Principal, form: str, *, life_s: float = 3_600, bits: int = 2_048
    ) -> dict[str, bytes]:
        key, now = rsa.generate_private_key(65_537, bits), datetime.datetime.now(datetime.UTC)
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(who.uri("conveyor"))]
        names += map(x509.DNSName, who.dns_names("conveyor"))
        certificate = x509.CertificateBuilder(
            issuer_name=self._own._name,
            subject_name=x509.Name([]),
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=now.replace(tzinfo=None),
            not_valid_after=now.replace(tzinfo=None) + datetime.timedelta(seconds=life_s),
        ).add_extension(x509.SubjectAlternativeName(names), critical=True)
        pkcs1 = serialization.PrivateFormat.TraditionalOpenSSL
        blocks = (
            [certificate.sign(self._own._key, hashes.SHA256()).public_bytes(PEM), self._own.pem],
            [key.private_bytes(PEM, pkcs1, serialization.NoEncryption())],
            [Authority("another").pem, self._root.pem],
        )
        return {
            name: b"".join(map(FORMS[form], some)) for name, some in zip(NAMES, blocks, strict=True)
        }


def mount(folder: Path, files: dict[str, bytes]) -> IdentityFiles:
    """Write a secret as the kubelet does: into a new directory, then switch a symlink."""
    version = f"..{time.monotonic_ns()}"
    for name, content in files.items():
        write_whole(folder / version / name, content, private=True)
    (folder / "..data_tmp").symlink_to(version)
    (folder / "..data_tmp").rename(folder / "..data")
    for name in files:
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    return IdentityFiles.within(folder)


@pytest.mark.parametrize("form", FORMS)
def test_every_library_reads_the_files(form: str, tmp_path: Path) -> None:
    credentials = Credentials(mount(tmp_path, Issuer().files(ANN, form)), "conveyor")
    assert credentials.socket_context(ssl.Purpose.CLIENT_AUTH).cert_store_stats()["x509_ca"] == 2
    assert bearer_of(make_pass(credentials), credentials).caller.principal == ANN


def test_a_pass_of_an_rsa_key_cannot_be_changed(tmp_path: Path) -> None:
    credentials = Credentials(mount(tmp_path, Issuer().files(ANN, "CRLF")), "conveyor")
    said = make_pass(credentials).partition(".")[0]
    signature = make_pass(credentials, life_s=60).partition(".")[2]
    with pytest.raises(ValueError, match="has an invalid signature"):
        bearer_of(f"{said}.{signature}", credentials)


def test_a_short_key_is_refused(tmp_path: Path) -> None:
    with pytest.raises(IdentityError, match=r"key\.pem.*at least 2048 bits"):
        Credentials(mount(tmp_path, Issuer().files(ANN, "CRLF", bits=1_024)), "conveyor")


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.asyncio
@pytest.mark.parametrize("streams", ["true", "false"])
async def test_a_cluster_outlives_its_first_files(streams: str, tmp_path: Path) -> None:
    """No record is lost while a new certificate is briefly paired with the old key."""
    if reason := namespaces.why_not():
        pytest.skip(reason)
    routers = ("one", "two", "three")
    services = {"four": "endless_source", "five": "append_sink"}
    holders = {place: Principal(Role.ROUTER, str(n)) for n, place in enumerate(routers, 1)}
    holders |= {place: Principal(Role.SIDECAR, place, "default") for place in services}
    forms = dict(zip(holders, [*FORMS, "no last newline"], strict=True))
    issuer, flow = Issuer(), SteadyFlow(tmp_path)
    with typed_machines(tmp_path) as machines:
        first = {
            place: issuer.files(who, forms[place], life_s=FIRST_LIFE_S)
            for place, who in holders.items()
        }
        expired_at = time.time() + FIRST_LIFE_S + 3
        for place, files in first.items():
            mount(tmp_path / place / "tls", files)
            for setting, name in zip(("CERTIFICATE", "KEY", "CA"), NAMES, strict=True):
                machines.type(place, f"export CONVEYOR_SECURITY__{setting}=tls/{name}")
        peers = ",".join(f"10.0.0.{n}:50052" for n in (1, 2, 3))
        for n, place in enumerate(routers, 1):
            addresses = f"--listen-addr 10.0.0.{n}:50051 --raft-addr 10.0.0.{n}:50052"
            machines.type(
                place, f"conveyor-router --node-id {n} {addresses} --peers {peers} 2> log &"
            )
        told = " ".join(f"{name}={value}" for name, value in flow.environment.items())
        for place, service in services.items():
            machines.type(place, f"PORT=50051 {told} {' '.join(app(service))} > service.log 2>&1 &")
            machines.type(
                place,
                f"CLUSTER_ENDPOINT=10.0.0.1:50051 SIDECAR_ID={place} CONVEYOR_DATA_DIR=data"
                f" CONVEYOR_DATA_PLANE__STREAM_CARRIER={streams} conveyor-sidecar 2> log &",
            )
        own = tmp_path / "six/.config/conveyor/identity"
        mount(own, issuer.files(ANN, "byte order mark"))
        Cluster("conveyor", tuple(f"10.77.0.{n}:50051" for n in (1, 2, 3))).write(own)
        (tmp_path / "steady.yaml").write_text(PIPELINE)
        machines.type("six", "conveyor --timeout 30 apply -f ../steady.yaml")
        await flow.goes_on(timeout_seconds=30)

        second = {place: issuer.files(who, forms[place]) for place, who in holders.items()}
        for place, files in second.items():
            mount(tmp_path / place / "tls", files | {"key.pem": first[place]["key.pem"]})
        await asyncio.sleep(3)
        assert machines.type("six", "conveyor status | grep -c follower") == ["2"]
        assert "does not match the certificate" in (tmp_path / "one/log").read_text()
        for place, files in second.items():
            mount(tmp_path / place / "tls", files)
        await asyncio.sleep(expired_at - time.time())
        await flow.goes_on()

        async def completed() -> bool:
            return "Completed" in " ".join(machines.type("six", "conveyor get pipelines"))

        await flow.ends_well(completed)
        assert machines.type("six", "conveyor status | grep -c follower") == ["2"]
