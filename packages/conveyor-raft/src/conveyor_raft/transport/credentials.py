"""`Credentials`: a node's certificate, key and CAs, reloaded from their files.

Certificates are often short-lived and renewed automatically. The node picks up new ones without a
restart and without dropping a stream.

Invariants:

* Unusable files are rejected when the node is created, with the file name and a remedy. If a reload
  finds unusable files, the node logs and counts the failure and keeps its current credentials. A
  brief mismatch is normal, because the three files are replaced one at a time.
* New connections use the latest certificate immediately. The node closes the connection of a peer
  whose certificate has expired or was revoked, or whose CA is no longer trusted.
* Both sides use TLS 1.3 and must present a certificate (see `certificates`).

A gRPC server fetches its certificate on each handshake, in its own thread. A client's credentials
cannot change, so each peer opens a new channel (`peer.Peer.renew`).
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import grpc

from conveyor_raft.config import TlsConfig
from conveyor_raft.core.types import NodeId
from conveyor_raft.errors import TlsError
from conveyor_raft.transport.certificates import NodeCertificate, dns_name_of, node_id_in
from conveyor_raft.transport.tls_identity import (
    AuthContext,
    TlsIdentity,
    certificates_in,
    load_pair,
    self_renewing,
)

_logger = logging.getLogger(__name__)

_RECHECK_SECONDS = 60.0
_IDENTIFY_SECONDS = 1.0
_WARN_LIFE_LEFT = 0.1


class Credentials:
    """The TLS identity of one node. `wall` returns the current Unix time."""

    def __init__(
        self, config: TlsConfig, node_id: NodeId, *, wall: Callable[[], float] = time.time
    ) -> None:
        """Read and validate the files.

        Raises:
            TlsError: The files cannot be used.
        """
        self._config = config
        self._node_id = node_id
        self._wall = wall
        self._complaint = ""
        self._identity = self._read()
        self._changed = asyncio.Event()
        self._refused: frozenset[int] = frozenset()
        self.counters: Counter[str] = Counter()

    @property
    def expires_at(self) -> float:
        """The expiry of this node's certificate, in Unix seconds."""
        return self._identity.certificate.expires_at

    @property
    def reload_seconds(self) -> float:
        """The interval at which to check the files for changes."""
        return self._config.reload_interval_ms / 1000

    # ------------------------------------------------------------------ renewal

    async def reload(self) -> bool:
        """Reload the files, and return whether they held new, valid credentials."""
        try:
            identity = await asyncio.to_thread(self._read)
        except TlsError as error:
            self.counters["tls_reloads_failed"] += 1
            if self._complaint != str(error):
                self._complaint = str(error)
                _logger.warning("node %s keeps its current certificate: %s", self._node_id, error)
            return False
        self._complaint = ""
        if identity == self._identity:
            return False
        self._identity = identity
        self.counters["tls_reloads"] += 1
        _logger.info("node %s loaded a new certificate or new CAs", self._node_id)
        self.recheck()
        return True

    def recheck(self) -> None:
        """Revalidate the certificates of all connected peers now."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def warn_if_old(self) -> None:
        """Log a warning if the node's certificate is close to expiry."""
        own, now = self._identity.certificate, self._wall()
        left = own.expires_at - now
        if left < _WARN_LIFE_LEFT * (own.expires_at - own.valid_from):
            _logger.warning(
                "the certificate %s expires in %d minutes and has not been renewed",
                self._config.certificate,
                left // 60,
            )

    # ------------------------------------------------------------------ for gRPC

    def server(self) -> grpc.ServerCredentials:
        """Return gRPC server credentials that follow every renewal."""
        return self_renewing(lambda: self._identity, TlsIdentity.server_configuration)

    def channel(
        self, address: str, to: NodeId, options: Mapping[str, int | str]
    ) -> grpc.aio.Channel:
        """Open a channel that connects only if the server has the certificate of `to`."""
        return self._identity.channel(address, to, options)

    # ------------------------------------------------------------------ for TCP connections

    def tcp_server(self) -> ssl.SSLContext:
        """Return a server context, which is valid until the next renewal.

        Raises:
            OSError: The context could not be created.
        """
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def tcp_client(self, to: NodeId) -> tuple[ssl.SSLContext, str]:
        """Return a client context and the server name to verify for a node.

        Raises:
            OSError: The context could not be created.
        """
        name = dns_name_of(self._config.trust_domain, to)
        return self._context(ssl.PROTOCOL_TLS_CLIENT), name

    def _context(self, side: int) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        load_pair(context, self._identity.chain_pem, self._identity.key_pem)
        context.load_verify_locations(cadata=self._identity.authorities_pem.decode())
        return context

    # ------------------------------------------------------------------ peers

    def peer(self, context: AuthContext) -> NodeCertificate:
        """Authenticate the client of a connection to this node's server.

        Raises:
            ValueError: The client is not a trusted node. The message says why.
        """
        certificate = self._identity.peer(context, self._wall())
        if reason := self.refusal(certificate):
            raise ValueError(reason)
        return certificate

    def refuse(self, node_ids: frozenset[int]) -> None:
        """Replace the set of revoked nodes, and close their streams."""
        if node_ids != self._refused:
            self._refused = node_ids
            self.recheck()

    def refusal(self, certificate: NodeCertificate) -> str:
        """Return why a node with a valid certificate is rejected, or an empty string."""
        if certificate.node_id not in self._refused:
            return ""
        return (
            f"the certificates of node {certificate.node_id} were revoked; use a current member's "
            "certificate, or add the node again"
        )

    async def until_distrusted(self, certificate: NodeCertificate) -> str:
        """Wait until a peer's certificate is no longer trusted, and return the reason."""
        while True:
            if reason := self.refusal(certificate):
                return reason
            # The certificate was valid before, so a clock that is set back must not invalidate it.
            now = max(self._wall(), certificate.valid_from)
            if reason := certificate.distrusted(self._identity.authorities, now):
                return f"the certificate is no longer trusted: {reason}"
            # The wall clock can jump, so check again periodically.
            seconds = min(certificate.expires_at - now + 0.01, _RECHECK_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._changed.wait()

    async def identify(self, address: str) -> NodeId:
        """Return the ID of the node at an address. This is a hint, which a channel verifies.

        Raises:
            OSError: No node of this trust domain responds there.
        """
        host, _, port = address.rpartition(":")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.set_alpn_protocols(["h2"])
        config = self._config
        try:
            load_pair(context, self._identity.chain_pem, self._identity.key_pem)
            context.load_verify_locations(cadata=self._identity.authorities_pem.decode())
            async with asyncio.timeout(_IDENTIFY_SECONDS):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=context)
            names = writer.get_extra_info("peercert").get("subjectAltName", ())
            writer.transport.abort()
            uris = [value for kind, value in names if kind == "URI"]
            return node_id_in(uris, config.trust_domain)
        except TimeoutError:
            raise ConnectionError("the connection timed out") from None
        except ssl.SSLCertVerificationError as error:
            raise ConnectionError(
                f"cannot verify the server's certificate: {error.verify_message}"
            ) from error
        except ValueError as error:
            raise ConnectionError(
                f"the server's certificate is not a node certificate: {error}"
            ) from error

    # ------------------------------------------------------------------ the files

    def _read(self) -> TlsIdentity:
        config = self._config
        chain = _content(config.certificate, "certificate")
        key = _content(config.key, "key")
        authorities = _content(config.ca, "authorities")
        now = self._wall()
        return TlsIdentity.parse(config, chain, key, authorities, now, node_id=self._node_id)


def operator_credentials(config: TlsConfig) -> Credentials:
    """Load credentials for an operator's client from the certificate of any node.

    Raises:
        TlsError: The files cannot be used.
    """
    chain = certificates_in(_content(config.certificate, "certificate"), config.certificate)
    try:
        node_id = NodeCertificate.parse(chain, config.trust_domain).node_id
    except ValueError as error:
        raise TlsError(
            f"the certificate {config.certificate} is not a node certificate: {error}; use a "
            "node's certificate and its trust domain"
        ) from error
    return Credentials(config, node_id)


def _content(path: Path, what: str) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise TlsError(
            f"the {what} file {path} cannot be read: {error.strerror or error}; correct"
            " RaftConfig.tls"
        ) from error
