"""Errors in TLS files are explained, and valid new files are reloaded."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from conveyor_raft import KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.config import TlsConfig
from conveyor_raft.core.types import NodeId
from conveyor_raft.errors import TlsError
from conveyor_raft.testing.certificates import Authority, Issued, write
from conveyor_raft.transport.credentials import Credentials

AUTHORITY = Authority()


def missing(tls: TlsConfig) -> None:
    tls.key.unlink()


def no_certificate(tls: TlsConfig) -> None:
    tls.certificate.write_text("hello")


def no_authorities(tls: TlsConfig) -> None:
    tls.ca.write_text("")


def other_key(tls: TlsConfig) -> None:
    tls.key.write_bytes(AUTHORITY.issue_node(1).key)


def locked_key(tls: TlsConfig) -> None:
    key = serialization.load_pem_private_key(tls.key.read_bytes(), None)
    tls.key.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )


def expired(tls: TlsConfig) -> None:
    write(tls.key.parent, AUTHORITY.issue_node(1, valid_for=-60), AUTHORITY.pem)


def other_authority(tls: TlsConfig) -> None:
    tls.ca.write_bytes(Authority().pem)


def other_node(tls: TlsConfig) -> None:
    write(tls.key.parent, AUTHORITY.issue_node(2), AUTHORITY.pem)


def nobody(tls: TlsConfig) -> None:
    write(tls.key.parent, AUTHORITY.issue(dns_names=["example.org"]), AUTHORITY.pem)


@pytest.mark.parametrize(
    ("spoil", "match"),
    [
        (missing, r"the key file .*node.key cannot be read: No such file"),
        (no_certificate, r"node.pem contains no PEM certificates"),
        (no_authorities, r"authorities.pem contains no PEM certificates"),
        (other_key, r"node.key does not belong to the certificate .*node.pem"),
        (locked_key, r"node.key cannot be read: .*it must be a PEM key without a password"),
        (expired, r"node.pem cannot be used .*: it expired 6. seconds ago; renew it"),
        (other_authority, r"it was not issued by a trusted CA; renew it, or correct"),
        (other_node, r"node.pem belongs to node 2, but this is node 1"),
        (nobody, r"with the URI spiffe://conveyor/raft/node/1 and the DNS name node-1.raft.conv"),
    ],
)
def test_files_that_cannot_be_used_are_refused(
    tmp_path: Path, spoil: Callable[[TlsConfig], None], match: str
) -> None:
    """Unusable TLS files fail node construction, naming the file and the remedy."""
    tls = AUTHORITY.write(tmp_path, 1)
    spoil(tls)
    config = RaftConfig(node_id=1, listen_address="127.0.0.1:0", tls=tls)
    with pytest.raises(TlsError, match=match):
        RaftNode(config, KeyValueStateMachine())


def test_a_missing_library_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the `tls` extra, a node fails instead of running in plaintext."""
    monkeypatch.setitem(__import__("sys").modules, "conveyor_raft.transport.credentials", None)
    config = RaftConfig(node_id=1, listen_address="127.0.0.1:0", tls=AUTHORITY.write(tmp_path, 1))
    with pytest.raises(TlsError, match=r"install conveyor-raft\[tls\]"):
        RaftNode(config, KeyValueStateMachine())


@pytest.mark.asyncio
async def test_new_files_are_taken_up_once(tmp_path: Path) -> None:
    """Changed files are reloaded, and unchanged ones are not."""
    credentials = Credentials(AUTHORITY.write(tmp_path, 1, valid_for=1_000), NodeId(1))
    before = credentials.expires_at
    assert not await credentials.reload()
    AUTHORITY.write(tmp_path, 1, valid_for=2_000)
    assert await credentials.reload()
    assert credentials.expires_at > before
    assert not await credentials.reload()
    assert credentials.counters == {"tls_reloads": 1}


@pytest.mark.asyncio
async def test_unusable_new_files_change_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Half-replaced files keep the current certificate, and log one warning."""
    credentials = Credentials(AUTHORITY.write(tmp_path, 1), NodeId(1))
    before = credentials.expires_at
    issued = AUTHORITY.issue_node(1, valid_for=2_000)
    tmp_path.joinpath("node.key").write_bytes(issued.key)
    assert not await credentials.reload()
    assert not await credentials.reload()
    assert credentials.expires_at == before
    assert credentials.counters == {"tls_reloads_failed": 2}
    assert (
        len([record for record in caplog.records if "keeps its current certificate" in record.msg])
        == 1
    )
    write(tmp_path, issued, AUTHORITY.pem)
    assert await credentials.reload()


def test_an_end_without_renewal_is_announced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A warning is logged in the last tenth of a certificate's lifetime."""
    now = time.time()
    tls = AUTHORITY.write(tmp_path, 1, valid_for=86_400)  # Valid since a day ago.
    credentials = Credentials(tls, NodeId(1), wall=lambda: now)
    credentials.warn_if_old()
    assert not caplog.records
    now += 86_400 - 15_000
    credentials.warn_if_old()
    assert "has not been renewed" in caplog.text


TLS = {"transport_security_type": [b"ssl"]}


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("context", "match"),
    [
        ({}, "does not use TLS"),
        ({**TLS, "ssl_tls_version": [b"TLSv1.2"]}, "uses TLSv1.2"),
        (TLS, "is not a node certificate"),
        ({**TLS, "x509_pem_cert": [b"hello"]}, "is not a node certificate"),
        (
            {**TLS, "ssl_tls_version": [b"TLSv1.3"], "x509_pem_cert": [AUTHORITY.pem]},
            "CA certificate",
        ),
    ],
)
async def test_who_is_no_node_is_not_believed(
    tmp_path: Path, context: dict[str, list[bytes]], match: str
) -> None:
    """A peer without TLS 1.3 and a node certificate is rejected, even if gRPC accepted it."""
    credentials = Credentials(AUTHORITY.write(tmp_path, 1), NodeId(1))
    with pytest.raises(ValueError, match=match):
        credentials.peer(context)


def test_issued_is_a_pair() -> None:
    """`Issued` is (certificate, key), the reverse of gRPC's argument order."""
    assert Issued._fields == ("certificate", "key")
