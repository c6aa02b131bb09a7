"""A test certificate authority that issues valid and deliberately invalid certificates.

```python
authority = Authority()
tls = authority.write(directory, node_id=1)  # Writes three files and returns a TlsConfig.
```

The certificates are real X.509 certificates. Do not use this in production: the authority's key is
not protected and lasts only as long as the test.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from conveyor_raft.config import TlsConfig
from conveyor_raft.transport.certificates import dns_name_of, uri_of

BOTH = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
TRUST_DOMAIN = "conveyor"


class Issued(NamedTuple):
    """A certificate with its key, both as PEM."""

    certificate: bytes
    key: bytes


class Authority:
    """A certificate authority, which is an intermediate if `parent` is given."""

    def __init__(self, name: str = "authority", *, parent: Authority | None = None) -> None:
        self._name = _name(name)
        self._key = ec.generate_private_key(ec.SECP256R1())
        now = _now()
        certificate = (
            x509.CertificateBuilder()
            .subject_name(self._name)
            .issuer_name(self._name if parent is None else parent._name)
            .public_key(self._key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=30))
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self._key if parent is None else parent._key, hashes.SHA256())
        )
        self.pem = certificate.public_bytes(serialization.Encoding.PEM)

    def issue(
        self,
        *,
        uris: Sequence[str] = (),
        dns_names: Sequence[str] = (),
        valid_from: float = -86_400,
        valid_for: float = 86_400,
        purposes: Sequence[x509.ObjectIdentifier] = BOTH,
        authority: bool = False,
    ) -> Issued:
        """Issue a certificate. Times are in seconds from now."""
        key = ec.generate_private_key(ec.SECP256R1())
        now = _now()
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri) for uri in uris]
        names += [x509.DNSName(name) for name in dns_names]
        builder = (
            x509.CertificateBuilder()
            .subject_name(_name("node"))
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + datetime.timedelta(seconds=valid_from))
            .not_valid_after(now + datetime.timedelta(seconds=valid_for))
            .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return Issued(
            certificate.public_bytes(serialization.Encoding.PEM),
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            ),
        )

    def issue_node(
        self, node_id: int, *, trust_domain: str = TRUST_DOMAIN, valid_for: float = 86_400
    ) -> Issued:
        """Issue the certificate and key of one node."""
        return self.issue(
            uris=[uri_of(trust_domain, node_id)],
            dns_names=[dns_name_of(trust_domain, node_id)],
            valid_for=valid_for,
        )

    def write(
        self, folder: Path, node_id: int, *, authorities: bytes = b"", valid_for: float = 86_400
    ) -> TlsConfig:
        """Issue and write a node's files, trusting `authorities` or else this authority."""
        issued = self.issue_node(node_id, valid_for=valid_for)
        return write(folder, issued, authorities or self.pem)


def write(folder: Path, issued: Issued, authorities: bytes) -> TlsConfig:
    """Write or overwrite the three TLS files and return their configuration."""
    folder.mkdir(parents=True, exist_ok=True)
    tls = TlsConfig(
        certificate=folder / "node.pem",
        key=folder / "node.key",
        ca=folder / "authorities.pem",
        trust_domain=TRUST_DOMAIN,
        reload_interval_ms=3_600_000,
    )
    tls.certificate.write_bytes(issued.certificate)
    tls.key.touch(mode=0o600)
    tls.key.write_bytes(issued.key)
    tls.ca.write_bytes(authorities)
    return tls


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)
