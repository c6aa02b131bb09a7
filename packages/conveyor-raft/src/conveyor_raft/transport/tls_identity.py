"""`TlsIdentity`: a node's certificate, key and authorities as they are at one moment, checked.

What for: whoever listens or calls in the name of a node needs the same of them: what its server
presents, channels that lead to one node and to nobody else, and who is at the other end. Where the
three come from and when they are renewed is the affair of others (`credentials`).

Rules kept: what cannot be used is refused here, in words that name its place and the remedy; TLS
1.3 on both sides, and a certificate is demanded of both (see `certificates`).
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

if TYPE_CHECKING:  # commands of people need none, and pydantic takes a third of their time
    from conveyor_raft.config import TlsConfig

AuthContext = Mapping[str, Iterable[bytes]]
"""What gRPC knows about the other end of a connection."""
BEGUN_S = 0.2
"""For so long the former certificate stays for handshakes that have begun; see `self_renewing`."""

Served = TypeVar("Served")


@dataclass(frozen=True, slots=True)
class TlsIdentity:
    """What the three PEM texts hold."""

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
        """Check that the three belong together, and to a node; `config` says where they are from.

        `node_id` is whose they must be; None takes any node's.

        Raises:
            TlsError: they cannot be used.
        """
        authorities = tuple(certificates_in(authorities_pem, config.ca))
        chain = certificates_in(chain_pem, config.certificate)
        try:
            certificate = NodeCertificate.parse(chain, config.trust_domain)
        except ValueError as error:
            raise TlsError(
                f"the certificate {config.certificate} cannot be a node's: {error}; issue one with"
                f" the URI {uri_of(config.trust_domain, node_id or 'ID')} and the DNS name"
                f" {dns_name_of(config.trust_domain, node_id or 'ID')}"
            ) from error
        if node_id not in {None, certificate.node_id}:
            raise TlsError(
                f"the certificate {config.certificate} is node {certificate.node_id}'s, and this is"
                f" node {node_id}; give every node its own certificate"
            )
        _check_key(key_pem, chain[0], config)
        if reason := certificate.distrusted(authorities, now):
            raise TlsError(
                f"the certificate {config.certificate} cannot be used with the authorities in"
                f" {config.ca}: {reason}; renew it, or correct the authorities"
            )
        domain = config.trust_domain
        chain_pem, key_pem, authorities_pem = map(plain_pem, (chain_pem, key_pem, authorities_pem))
        return cls(domain, chain_pem, key_pem, authorities_pem, certificate, authorities)

    def server_configuration(self) -> grpc.ServerCertificateConfiguration:
        """Return what a server presents, and whom it believes."""
        pair = (self.key_pem, self.chain_pem)
        return grpc.ssl_server_certificate_configuration([pair], self.authorities_pem)

    def channel(
        self, address: str, to: int, options: Mapping[str, int | str] | None = None
    ) -> grpc.aio.Channel:
        """Return a channel to one node, and to nobody else, whoever is at the address."""
        credentials = grpc.ssl_channel_credentials(
            self.authorities_pem, self.key_pem, self.chain_pem
        )
        name = dns_name_of(self.trust_domain, to)
        named = {**(options or {}), "grpc.ssl_target_name_override": name}
        return open_channel(address, named, credentials=credentials)

    def peer(self, context: AuthContext, now: float) -> NodeCertificate:
        """Return the node at the other end of a connection to a server of this node.

        Raises:
            NotANodeError: somebody else of this trust domain, such as a sidecar.
            ValueError: nobody of this cluster; the text says why.
        """
        check_secured(context)
        try:
            shown = PeerCertificate.read(peer_chain(context))
            another = is_of_another(shown.uris, self.trust_domain)
            certificate = (
                shown if another else NodeCertificate.parse(shown.chain, self.trust_domain)
            )
        except ValueError as error:
            raise ValueError(f"the certificate is not a node's: {error}") from None
        if reason := certificate.distrusted(self.authorities, now):
            raise ValueError(f"the certificate is not to be trusted: {reason}")
        if not isinstance(certificate, NodeCertificate):
            raise NotANodeError(f"{shown.uris[0]!r:.200} is no node, as callers here are")
        return certificate


def check_secured(context: AuthContext) -> None:
    """Raise `ValueError` with the reason if a connection is not secured as it has to be."""
    if b"ssl" not in context.get("transport_security_type", ()):
        raise ValueError("the connection uses no TLS")
    # Older releases of gRPC do not tell the version; between themselves they speak 1.3, too.
    version = b"".join(context.get("ssl_tls_version", ()))
    if version not in {b"", b"TLSv1.3"}:
        raise ValueError(f"the connection uses {version.decode()}, not TLSv1.3")


def peer_chain(context: AuthContext) -> list[x509.Certificate]:
    """Return the certificates that the other end of a connection has shown, its own first.

    Raises:
        ValueError: it has shown none that can be read.
    """
    # Whether gRPC counts the leaf to its chain differs from release to release.
    leaf = b"".join(context.get("x509_pem_cert", ()))
    others = b"".join(context.get("x509_pem_cert_chain", ()))
    return list(dict.fromkeys(x509.load_pem_x509_certificates(leaf + others)))


def load_pair(context: ssl.SSLContext, chain_pem: bytes, key_pem: bytes) -> None:
    """Have new connections of a context present a certificate; Python reads it from files only.

    Raises:
        OSError: this machine cannot do it now.
    """
    with _readable(chain_pem + b"\n" + key_pem) as path:
        context.load_cert_chain(path)


def self_renewing(
    newest: Callable[[], Served],
    configuration: Callable[[Served], grpc.ServerCertificateConfiguration],
) -> grpc.ServerCredentials:
    """Return credentials for one server that ask `newest` at each handshake.

    gRPC does so in a thread of its own. Connections that are there already stay as they are.

    A new configuration has gRPC free the former one, which a handshake that has just begun may be
    about to use: the process would end with a segmentation fault (seen up to grpcio 1.85). So there
    is one only when something is new, and such handshakes have `BEGUN_S` to take what they need.
    Nobody waits for that unless others have begun just before.

    Args:
        newest: What is served now; equal as long as nothing is new.
        configuration: The same for gRPC.
    """
    served, begun = newest(), -math.inf

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        nonlocal served, begun
        now, found = newest(), None
        if now != served:
            # gRPC asks no second time meanwhile.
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
    """Return the certificates of a PEM text; raise `TlsError` if there are none."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise TlsError(f"{place} holds no certificates in PEM form: {error}") from error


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
    """Lend a path to some bytes; in memory where that is possible."""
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
