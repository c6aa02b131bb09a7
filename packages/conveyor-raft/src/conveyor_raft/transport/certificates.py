"""Parses and validates node certificates.

TLS alone proves only that a trusted CA signed a certificate. gRPC also accepts a CA certificate as
a leaf, multiple names, and look-alike names. Here, a certificate must identify exactly one node of
this trust domain, in the SPIFFE format:

* One URI, `spiffe://TRUST_DOMAIN/raft/node/ID`. This is the node's identity and must match exactly.
* The DNS name `node-ID.raft.TRUST_DOMAIN`. This is the same identity in the only form that a Python
  gRPC client can check. The name is never resolved, so nodes can change addresses.

Any other form is rejected with a reason. The module does no I/O, and takes the time as an argument
in Unix seconds.

The rules for the single URI, the non-signing leaf and the path characters come from the SPIFFE
X.509-SVID standard.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.x509.oid import ExtendedKeyUsageOID

from conveyor_raft.core.types import NodeId

E = TypeVar("E", bound=x509.ExtensionType)

_NODE_ID = re.compile(r"[1-9][0-9]{0,18}")
_SEGMENT = re.compile(r"[A-Za-z0-9._-]+")
_URI_MAX = 2_048
_CHAIN_MAX = 8
_BLOCK = re.compile(rb"-----BEGIN [A-Z0-9 ]+-----.*?-----END [A-Z0-9 ]+-----", re.DOTALL)


def plain_pem(text: bytes) -> bytes:
    """Normalize a PEM text to its blocks, each on its own lines.

    Editors and `cat` leave artifacts that only some TLS libraries accept: a byte order mark,
    comments, CRLF, or a missing newline after a block.
    """
    return b"".join(block.replace(b"\r\n", b"\n") + b"\n" for block in _BLOCK.findall(text))


def uri_of(trust_domain: str, node_id: int | str) -> str:
    """Return the only URI that a node's certificate may have."""
    return f"spiffe://{trust_domain}/raft/node/{node_id}"


def dns_name_of(trust_domain: str, node_id: int | str) -> str:
    """Return the DNS name that a node's certificate must have."""
    return f"node-{node_id}.raft.{trust_domain}"


def node_id_in(uris: Sequence[str], trust_domain: str) -> NodeId:
    """Return the node ID in a certificate's URIs, or raise `ValueError` with the reason."""
    if len(uris) != 1:
        raise ValueError(f"it has {len(uris)} URIs, but must have exactly one")
    start = uri_of(trust_domain, 0)[:-1]
    number = uris[0].removeprefix(start)
    if number == uris[0] or not _NODE_ID.fullmatch(number):
        raise ValueError(f"its URI {uris[0]!r} is not of the form {start}ID")
    return NodeId(int(number))


def is_of_another(uris: Sequence[str], trust_domain: str) -> bool:
    """Return whether the URIs identify a member of the trust domain that is not a node."""
    if len(uris) != 1 or uris[0].startswith(uri_of(trust_domain, "")):
        return False
    start = f"spiffe://{trust_domain}/"
    names = uris[0].removeprefix(start).split("/")
    known = all(_SEGMENT.fullmatch(name) and name not in {".", ".."} for name in names)
    return uris[0].startswith(start) and len(uris[0]) <= _URI_MAX and known


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """A leaf certificate and its intermediates. Times are in Unix seconds."""

    uris: tuple[str, ...]
    dns_names: frozenset[str]
    valid_from: float
    expires_at: float
    chain: tuple[x509.Certificate, ...]

    @classmethod
    def read(cls, chain: Sequence[x509.Certificate]) -> PeerCertificate:
        """Read a chain, or raise `ValueError` if its first certificate is not a valid leaf."""
        if not 0 < len(chain) <= _CHAIN_MAX:
            raise ValueError(
                f"its chain has {len(chain)} certificates, but must have 1 to {_CHAIN_MAX}"
            )
        leaf = chain[0]
        _check_leaf(leaf)
        names = _extension(leaf, x509.SubjectAlternativeName) or x509.SubjectAlternativeName([])
        return PeerCertificate(
            tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
            frozenset(names.get_values_for_type(x509.DNSName)),
            leaf.not_valid_before_utc.timestamp(),
            leaf.not_valid_after_utc.timestamp(),
            tuple(chain),
        )

    def distrusted(self, authorities: Sequence[x509.Certificate], now: float) -> str:
        """Return why the certificate is not trusted at `now`, or an empty string."""
        if now >= self.expires_at:
            return f"it expired {_ago(now - self.expires_at)} ago"
        if now < self.valid_from:
            return f"it will not be valid for another {_ago(self.valid_from - now)}"
        if not _leads_to(self.chain, authorities, now):
            return "it was not issued by a trusted CA"
        return ""


@dataclass(frozen=True, slots=True)
class NodeCertificate(PeerCertificate):
    """One node's certificate."""

    node_id: NodeId

    @classmethod
    def parse(cls, chain: Sequence[x509.Certificate], trust_domain: str) -> NodeCertificate:
        """Parse a chain, or raise `ValueError` if its leaf is not a node certificate."""
        read = PeerCertificate.read(chain)
        node_id = node_id_in(read.uris, trust_domain)
        dns_name = dns_name_of(trust_domain, node_id)
        if dns_name not in read.dns_names:
            raise ValueError(f"it lacks the DNS name {dns_name}, which clients verify")
        return cls(read.uris, read.dns_names, read.valid_from, read.expires_at, read.chain, node_id)


def _check_leaf(leaf: x509.Certificate) -> None:
    constraints = _extension(leaf, x509.BasicConstraints)
    usage = _extension(leaf, x509.KeyUsage)
    purposes = _extension(leaf, x509.ExtendedKeyUsage)
    if (constraints is not None and constraints.ca) or (usage is not None and usage.key_cert_sign):
        raise ValueError("it is a CA certificate, not a leaf certificate")
    needed = {ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH}
    if purposes is not None and not needed <= set(purposes):
        raise ValueError("its extended key usage must allow both clientAuth and serverAuth")


def _extension(certificate: x509.Certificate, kind: type[E]) -> E | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _leads_to(
    chain: Sequence[x509.Certificate], authorities: Sequence[x509.Certificate], now: float
) -> bool:
    """Return whether the chain leads from its leaf to an unexpired trusted CA."""
    for certificate, issuer in zip(chain, [*chain[1:], None], strict=True):
        for authority in authorities:
            if _issued(certificate, authority) and now < authority.not_valid_after_utc.timestamp():
                return True
        if issuer is None or not _issued(certificate, issuer):
            return False
        constraints = _extension(issuer, x509.BasicConstraints)
        if constraints is None or not constraints.ca:
            return False
    return False


def _issued(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _ago(seconds: float) -> str:
    """Format a duration in a suitable unit."""
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"
