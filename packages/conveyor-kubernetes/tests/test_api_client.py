"""The controller accepts the certificates of older EKS clusters, and still verifies them."""

from __future__ import annotations

import asyncio
import datetime
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import httpx2
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from lightkube.resources.core_v1 import Pod

from conveyor_grpc.identity.authority import key_pem, new_key
from conveyor_kubernetes.api_client import api_client

pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def _like_python_3_13(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    create = ssl.create_default_context

    def strict(*arguments: Any, **options: Any) -> ssl.SSLContext:
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    for name in ("https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


def certificate(name: str, key: Any, signer: Any, extension: x509.ExtensionType) -> bytes:
    """Return a certificate without key identifiers, issued by `CN=kubernetes`."""
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    issuer, subject = (x509.Name.from_rfc4514_string(f"CN={one}") for one in ("kubernetes", name))
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, now - day, now + day)
    signed = builder.add_extension(extension, critical=True).sign(signer, hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    body = b'{"items": [{"metadata": {"name": "a"}}], "metadata": {}}'
    writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
    writer.close()


@asynccontextmanager
async def api_server(
    directory: Path, *, address: str = "127.0.0.1", trusted: bool = True
) -> AsyncIterator[None]:
    authority, key = new_key(), new_key()
    root = certificate("kubernetes", authority, authority, x509.BasicConstraints(True, None))
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address(address))])
    own = certificate("kube-apiserver", key, authority if trusted else new_key(), names)
    (directory / "ca.crt").write_bytes(root)
    (directory / "server.pem").write_bytes(own + key_pem(key))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        config = {
            "clusters": [
                {"name": "c", "cluster": {"server": url, "certificate-authority": "ca.crt"}}
            ],
            "users": [{"name": "u", "user": {"token": "test"}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        }
        (directory / "kubeconfig").write_text(json.dumps(config))
        yield


async def pods() -> list[str]:
    async with api_client() as client:
        return [one.metadata.name async for one in client.list(Pod)]


async def test_certificates_without_key_identifiers_are_accepted(tmp_path: Path) -> None:
    async with api_server(tmp_path):
        assert await pods() == ["a"]


@pytest.mark.parametrize(
    ("fault", "message"),
    [({"trusted": False}, "signature failure"), ({"address": "127.0.0.2"}, "address mismatch")],
)
async def test_chain_and_host_name_are_verified(tmp_path: Path, fault: Any, message: str) -> None:
    async with api_server(tmp_path, **fault):
        with pytest.raises(httpx2.ConnectError, match=message):
            await pods()


async def test_the_proxy_of_the_environment_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def deny(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n")
        writer.close()

    async with api_server(tmp_path), await asyncio.start_server(deny, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        with pytest.raises(httpx2.ProxyError):
            await pods()
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        assert await pods() == ["a"]
