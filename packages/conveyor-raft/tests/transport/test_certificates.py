"""A certificate names exactly one node of this trust domain, or it is refused with the reason."""

from __future__ import annotations

import time
from typing import Any

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from conveyor_raft.testing.certificates import Authority
from conveyor_raft.transport.certificates import NodeCertificate, dns_name_of, node_id_in, uri_of

GOOD = "spiffe://conveyor/raft/node/7"
AUTHORITY = Authority()


def parse(pem: bytes) -> NodeCertificate:
    return NodeCertificate.parse(x509.load_pem_x509_certificates(pem), "conveyor")


def authorities(*pems: bytes) -> list[x509.Certificate]:
    return [x509.load_pem_x509_certificate(pem) for pem in pems]


def test_a_good_one_names_its_node() -> None:
    """A valid certificate yields its node ID and expiry time."""
    certificate = parse(AUTHORITY.issue_node(7, valid_for=1_000).certificate)
    assert certificate.node_id == 7
    assert 0 < certificate.expires_at - time.time() <= 1_000
    assert certificate.distrusted(authorities(AUTHORITY.pem), time.time()) == ""


@pytest.mark.parametrize(
    "uri",
    [
        "http://conveyor/raft/node/7",
        "spiffe://conveyor/raft/node/",
        "spiffe://conveyor/raft/node/0",
        "spiffe://conveyor/raft/node/07",
        "spiffe://conveyor/raft/node/7/",
        "spiffe://conveyor/raft/node/7x",
        "spiffe://conveyor/raft/node/-7",
        "spiffe://conveyor/raft/node/٧",
        "spiffe://conveyor/raft/node/" + "7" * 3_000,
        "spiffe://conveyor/raft/../raft/node/7",
        "spiffe://conveyor/raft/%6eode/7",
        "spiffe://CONVEYOR/raft/node/7",
        "spiffe://user@conveyor/raft/node/7",
        "spiffe://conveyor:443/raft/node/7",
        "spiffe://other/raft/node/7",
        "spiffe://conveyor/sidecar/7",
        "spiffe://conveyor",
        "",
    ],
)
def test_a_name_of_another_form_is_refused(uri: str) -> None:
    """URIs are compared literally, without decoding, normalization or truncation."""
    with pytest.raises(ValueError, match="is not of the form"):
        node_id_in([uri], "conveyor")


@pytest.mark.parametrize(
    ("change", "match"),
    [
        ({"uris": []}, "0 URIs"),
        ({"uris": [GOOD, "spiffe://conveyor/raft/node/8"]}, "2 URIs"),
        ({"dns_names": []}, "lacks the DNS name node-7.raft.conveyor"),
        ({"dns_names": ["node-8.raft.conveyor", "*.raft.conveyor"]}, "lacks the DNS name"),
        ({"authority": True}, "CA certificate"),
        ({"purposes": [ExtendedKeyUsageOID.SERVER_AUTH]}, "clientAuth and serverAuth"),
    ],
)
def test_one_that_is_no_node_s_is_refused(change: dict[str, Any], match: str) -> None:
    """A certificate with wrong names or usages is rejected although its issuer is trusted."""
    fields = {"uris": [GOOD], "dns_names": [dns_name_of("conveyor", 7)], **change}
    with pytest.raises(ValueError, match=match):
        parse(AUTHORITY.issue(**fields).certificate)


def test_a_chain_has_a_bound() -> None:
    """Empty and overlong certificate chains are rejected."""
    with pytest.raises(ValueError, match="chain has 9"):
        parse(AUTHORITY.issue_node(7).certificate * 9)
    with pytest.raises(ValueError, match="chain has 0"):
        NodeCertificate.parse([], "conveyor")


def test_trust_ends_with_time_and_with_the_authority() -> None:
    """Expired, not yet valid and untrusted certificates each have their own reason."""
    certificate = parse(AUTHORITY.issue_node(7, valid_for=1_000).certificate)
    trusted, now = authorities(AUTHORITY.pem), time.time()
    assert "expired" in certificate.distrusted(trusted, now + 1_000)
    assert "not be valid for another 48 hours" in certificate.distrusted(trusted, now - 3 * 86_400)
    assert "not issued by a trusted CA" in certificate.distrusted(authorities(Authority().pem), now)
    assert "not issued by a trusted CA" in certificate.distrusted([], now)
    both = authorities(Authority("other").pem, AUTHORITY.pem)
    assert certificate.distrusted(both, now) == ""


def test_intermediates_lead_to_the_authority() -> None:
    """A chain is trusted only if each intermediate is a CA that signed the one before it."""
    middle = Authority("middle", parent=AUTHORITY)
    leaf = middle.issue_node(7).certificate
    trusted, now = authorities(AUTHORITY.pem), time.time()
    assert parse(leaf + middle.pem).distrusted(trusted, now) == ""
    assert "not issued by a trusted CA" in parse(leaf).distrusted(trusted, now)
    assert "not issued by a trusted CA" in parse(leaf + Authority("middle").pem).distrusted(
        trusted, now
    )
    another = AUTHORITY.issue_node(8).certificate
    assert "not issued by a trusted CA" in parse(leaf + another).distrusted(trusted, now)


def test_names_are_stable() -> None:
    """URI and DNS name formats are fixed, because operators issue certificates with them."""
    assert uri_of("example.org", 12) == "spiffe://example.org/raft/node/12"
    assert dns_name_of("example.org", 12) == "node-12.raft.example.org"
