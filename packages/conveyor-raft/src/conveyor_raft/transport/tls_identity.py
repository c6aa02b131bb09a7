"""`TlsIdentity`: a validated, immutable set of a node's certificate, key and CAs.

It provides what any server or client acting as a node needs: the server configuration, channels
that verify a specific node, and the authentication of callers. Loading and renewal are in
`credentials`.

Unusable input is rejected here, with its location and a remedy. Both sides use TLS 1.3 and must
present a certificate (see `certificates`).
"""

from __future__ import annotations

import math
import os
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING, TypeVar

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from conveyor_raft.errors import TlsError
from conveyor_raft.transport.certificates import (
    NodeCertificate,
    PeerCertificate,
    dns_name_of,
    is_of_another,
    plain_pem,
    uri_of,
)
from conveyor_raft.transport.channels import open_channel
from conveyor_raft.transport.rpc_errors import NotANodeError

if TYPE_CHECKING:  # Importing pydantic would take a third of a CLI command's time.
    from conveyor_raft.config import TlsConfig

AuthContext = Mapping[str, Iterable[bytes]]
"""gRPC's authentication properties of a connection."""
BEGUN_S = 0.2
"""How long the old certificate is kept for handshakes in progress. See `self_renewing`."""

Served = TypeVar("Served")


@dataclass(frozen=True, slots=True)
class TlsIdentity:
    """The parsed contents of the three PEM files."""

    trust_domain: str
    chain_pem: bytes
    key_pem: bytes = field(repr=False)
    authorities_pem: bytes
    certificate: NodeCertificate
    authorities: tuple[x509.Certificate, ...]

    @classmethod
    def parse(
        cls,
        config: TlsConfig,
        chain_pem: bytes,
        key_pem: bytes,
        authorities_pem: bytes,
        now: float,
        *,
        node_id: int | None = None,
    ) -> TlsIdentity:
        """Validate that the three texts match each other and belong to a node.

        `config` supplies the file names for error messages. `node_id` is the required owner, or
        None for any node.

        Raises:
            TlsError: The texts cannot be used.
        """
        authorities = tuple(certificates_in(authorities_pem, config.ca))
        chain = certificates_in(chain_pem, config.certificate)
        try:
            certificate = NodeCertificate.parse(chain, config.trust_domain)
        except ValueError as error:
            raise TlsError(
                f"the certificate {config.certificate} is not a node certificate: {error}; issue "
                f"one with the URI {uri_of(config.trust_domain, node_id or 'ID')} and the DNS "
                f"name {dns_name_of(config.trust_domain, node_id or 'ID')}"
            ) from error
        if node_id not in {None, certificate.node_id}:
            raise TlsError(
                f"the certificate {config.certificate} belongs to node {certificate.node_id}, but "
                f"this is node {node_id}; give every node its own certificate"
            )
        _check_key(key_pem, chain[0], config)
        if reason := certificate.distrusted(authorities, now):
            raise TlsError(
                f"the certificate {config.certificate} cannot be used with the CAs in "
                f"{config.ca}: {reason}; renew it, or correct the CA file"
            )
        domain = config.trust_domain
        chain_pem, key_pem, authorities_pem = map(plain_pem, (chain_pem, key_pem, authorities_pem))
        return cls(domain, chain_pem, key_pem, authorities_pem, certificate, authorities)

    def server_configuration(self) -> grpc.ServerCertificateConfiguration:
        """Return the server's certificate and trusted CAs for gRPC."""
        pair = (self.key_pem, self.chain_pem)
        return grpc.ssl_server_certificate_configuration([pair], self.authorities_pem)

    def channel(
        self, address: str, to: int, options: Mapping[str, int | str] | None = None
    ) -> grpc.aio.Channel:
        """Open a channel that connects only if the server has the certificate of `to`."""
        credentials = grpc.ssl_channel_credentials(
            self.authorities_pem, self.key_pem, self.chain_pem
        )
        name = dns_name_of(self.trust_domain, to)
        named = {**(options or {}), "grpc.ssl_target_name_override": name}
        return open_channel(address, named, credentials=credentials)

    def peer(self, context: AuthContext, now: float) -> NodeCertificate:
        """Authenticate the client of a connection as a node.

        Raises:
            NotANodeError: The client is another member of the trust domain, such as a sidecar.
            ValueError: The client is not trusted. The message says why.
        """
        check_secured(context)
        try:
            shown = PeerCertificate.read(peer_chain(context))
            another = is_of_another(shown.uris, self.trust_domain)
            certificate = (
                shown if another else NodeCertificate.parse(shown.chain, self.trust_domain)
            )
        except ValueError as error:
            raise ValueError(f"the certificate is not a node certificate: {error}") from None
        if reason := certificate.distrusted(self.authorities, now):
            raise ValueError(f"the certificate is not trusted: {reason}")
        if not isinstance(certificate, NodeCertificate):
            raise NotANodeError(
                f"{shown.uris[0]!r:.200} is not a node, and only nodes may call this service"
            )
        return certificate


def check_secured(context: AuthContext) -> None:
    """Raise `ValueError` unless the connection uses TLS 1.3."""
    if b"ssl" not in context.get("transport_security_type", ()):
        raise ValueError("the connection does not use TLS")
    # Older gRPC releases do not report the version, but negotiate 1.3 with each other.
    version = b"".join(context.get("ssl_tls_version", ()))
    if version not in {b"", b"TLSv1.3"}:
        raise ValueError(f"the connection uses {version.decode()}, not TLSv1.3")


def peer_chain(context: AuthContext) -> list[x509.Certificate]:
    """Return the certificates that the peer presented, leaf first.

    Raises:
        ValueError: The peer presented no readable certificate.
    """
    # Whether the chain includes the leaf depends on the gRPC release.
    leaf = b"".join(context.get("x509_pem_cert", ()))
    others = b"".join(context.get("x509_pem_cert_chain", ()))
    return list(dict.fromkeys(x509.load_pem_x509_certificates(leaf + others)))


def load_pair(context: ssl.SSLContext, chain_pem: bytes, key_pem: bytes) -> None:
    """Load a certificate and key from memory, although `ssl` accepts only paths.

    Raises:
        OSError: They could not be loaded.
    """
    with _readable(chain_pem + b"\n" + key_pem) as path:
        context.load_cert_chain(path)


def self_renewing(
    newest: Callable[[], Served],
    configuration: Callable[[Served], grpc.ServerCertificateConfiguration],
) -> grpc.ServerCredentials:
    """Return credentials for one server that call `newest` on each handshake.

    gRPC calls it in its own thread. Existing connections are not affected.

    A new configuration makes gRPC free the old one, which a handshake that has just started may be
    about to use. That causes a segmentation fault (seen up to grpcio 1.85). So a configuration is
    returned only after a change, and not until `BEGUN_S` after the previous handshake started.
    There is no delay unless another handshake has just started.

    Args:
        newest: Returns the current identity, which compares equal until it changes.
        configuration: Converts an identity to gRPC's configuration.
    """
    served, begun = newest(), -math.inf

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        nonlocal served, begun
        now, found = newest(), None
        if now != served:
            # gRPC does not call this function concurrently.
            time.sleep(max(begun + BEGUN_S - time.monotonic(), 0.0))
            served, found = now, configuration(now)
        begun = time.monotonic()
        return found

    return grpc.dynamic_ssl_server_credentials(
        configuration(served),
        fetch,  # type: ignore[arg-type]  # None says "nothing new"
        require_client_authentication=True,
    )


def certificates_in(pem: bytes, place: Path) -> list[x509.Certificate]:
    """Parse the certificates in a PEM text, or raise `TlsError` if there are none."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise TlsError(f"{place} contains no PEM certificates: {error}") from error


def _check_key(pem: bytes, leaf: x509.Certificate, config: TlsConfig) -> None:
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise TlsError(
            f"the key {config.key} cannot be read: {error}; it must be a PEM key without a password"
        ) from error
    form = (serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    if key.public_key().public_bytes(*form) != leaf.public_key().public_bytes(*form):
        raise TlsError(
            f"the key {config.key} does not belong to the certificate {config.certificate}"
        )


@contextmanager
def _readable(content: bytes) -> Iterator[str]:
    """Yield a path from which the bytes can be read, in memory if possible."""
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create("tls")
        try:
            os.write(descriptor, content)
            yield f"/proc/self/fd/{descriptor}"
        finally:
            os.close(descriptor)
        return
    with NamedTemporaryFile() as file:
        file.write(content)
        file.flush()
        yield file.name
