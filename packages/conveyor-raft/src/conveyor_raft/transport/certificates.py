"""What a certificate says about a node, and whether it may be believed.

What for: TLS by itself proves "signed by the authority" and nothing more; gRPC accepts an authority
as a leaf, several names, and names that only look right. Here a certificate must name exactly one
node of exactly this trust domain, in the form that other SPIFFE software uses too:

* one URI, `spiffe://TRUST_DOMAIN/raft/node/ID`: the node's identity, compared as a whole;
* the DNS name `node-ID.raft.TRUST_DOMAIN`: the same identity in the only form that a gRPC client in
  Python can check. No such name is ever resolved, so nodes may move between addresses.

Rules kept: whatever is not exactly of this form is refused, with the reason; nothing here opens a
file or a socket, and the time is an argument (seconds of the wall clock).

Source: the SPIFFE X.509-SVID standard, for one URI, a leaf that signs nothing, and path characters.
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
    """Return the blocks of a PEM text alone, each on lines of its own.

    Editors and `cat` leave what one TLS library reads and the next does not: a byte order mark,
    comments, CRLF, no end of line behind a block.
    """
    return b"".join(block.replace(b"\r\n", b"\n") + b"\n" for block in _BLOCK.findall(text))


def uri_of(trust_domain: str, node_id: int | str) -> str:
    """Return the URI that a node's certificate must have, and no other."""
    return f"spiffe://{trust_domain}/raft/node/{node_id}"


def dns_name_of(trust_domain: str, node_id: int | str) -> str:
    """Return the DNS name that a node's certificate must have."""
    return f"node-{node_id}.raft.{trust_domain}"


def node_id_in(uris: Sequence[str], trust_domain: str) -> NodeId:
    """Return the node that the URIs of a certificate name; raise `ValueError` with the reason."""
    if len(uris) != 1:
        raise ValueError(f"it has {len(uris)} URIs, and must have exactly one")
    start = uri_of(trust_domain, 0)[:-1]
    number = uris[0].removeprefix(start)
    if number == uris[0] or not _NODE_ID.fullmatch(number):
        raise ValueError(f"its URI {uris[0]!r} is not of the form {start}ID")
    return NodeId(int(number))


def is_of_another(uris: Sequence[str], trust_domain: str) -> bool:
    """Whether the URIs of a certificate name somebody of a trust domain who is no node."""
    if len(uris) != 1 or uris[0].startswith(uri_of(trust_domain, "")):
        return False
    start = f"spiffe://{trust_domain}/"
    names = uris[0].removeprefix(start).split("/")
    known = all(_SEGMENT.fullmatch(name) and name not in {".", ".."} for name in names)
    return uris[0].startswith(start) and len(uris[0]) <= _URI_MAX and known


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """A process's certificate with the intermediates that came with it; times in seconds."""

    uris: tuple[str, ...]
    dns_names: frozenset[str]
    valid_from: float
    expires_at: float
    chain: tuple[x509.Certificate, ...]

    @classmethod
    def read(cls, chain: Sequence[x509.Certificate]) -> PeerCertificate:
        """Read the first certificate of a chain; raise `ValueError` if no process may have it."""
        if not 0 < len(chain) <= _CHAIN_MAX:
            raise ValueError(
                f"it is a chain of {len(chain)} certificates, 1 to {_CHAIN_MAX} may be"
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
        """Say why this certificate must not be believed now; nothing if it may be."""
        if now >= self.expires_at:
            return f"it has expired {_ago(now - self.expires_at)} ago"
        if now < self.valid_from:
            return f"it is not valid before {_ago(self.valid_from - now)} from now"
        if not _leads_to(self.chain, authorities, now):
            return "none of the authorities has issued it"
        return ""


@dataclass(frozen=True, slots=True)
class NodeCertificate(PeerCertificate):
    """One node's certificate."""

    node_id: NodeId

    @classmethod
    def parse(cls, chain: Sequence[x509.Certificate], trust_domain: str) -> NodeCertificate:
        """Read the first certificate of a chain; raise `ValueError` if no node may have it."""
        read = PeerCertificate.read(chain)
        node_id = node_id_in(read.uris, trust_domain)
        dns_name = dns_name_of(trust_domain, node_id)
        if dns_name not in read.dns_names:
            raise ValueError(f"it lacks the DNS name {dns_name}, by which clients check it")
        return cls(read.uris, read.dns_names, read.valid_from, read.expires_at, read.chain, node_id)


def _check_leaf(leaf: x509.Certificate) -> None:
    constraints = _extension(leaf, x509.BasicConstraints)
    usage = _extension(leaf, x509.KeyUsage)
    purposes = _extension(leaf, x509.ExtendedKeyUsage)
    if (constraints is not None and constraints.ca) or (usage is not None and usage.key_cert_sign):
        raise ValueError("it is an authority's, and may not be a node's")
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
    """Whether the chain leads from its first certificate to an authority that is valid."""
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
    """Return a length of time in words."""
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"
