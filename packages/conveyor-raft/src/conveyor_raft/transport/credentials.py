"""`Credentials`: a node's certificate, key and authorities, from files that may be replaced.

What for: certificates live for days or hours and are renewed by a machine; a node takes the new
ones up by itself, without a restart and without a dropped stream.

Rules kept:

* What cannot be used is refused when the node is made, in words that name the file and the remedy;
  what turns up later and cannot be used is reported and counted, and the node goes on with what it
  has. The three files are replaced one after the other, so a moment of disagreement is normal.
* New connections use the newest certificate at once. A connection of a peer whose certificate has
  expired, whose authority is no longer trusted, or who is refused, is ended by this node.
* TLS 1.3 on both sides, and a certificate is demanded of both (see `certificates`).

gRPC can renew what its server presents, and asks for it at each handshake, in a thread of its own;
a client's credentials cannot change, so each peer makes a new channel (`peer.Peer.renew`).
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
    """The TLS identity of one node. `wall` is the clock that certificates mean."""

    def __init__(
        self, config: TlsConfig, node_id: NodeId, *, wall: Callable[[], float] = time.time
    ) -> None:
        """Read and check the files.

        Raises:
            TlsError: they cannot be used.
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
        """When this node's own certificate expires, in seconds of the wall clock."""
        return self._identity.certificate.expires_at

    @property
    def reload_seconds(self) -> float:
        """How often to look at the files."""
        return self._config.reload_interval_ms / 1000

    # ------------------------------------------------------------------ renewal

    async def reload(self) -> bool:
        """Take up what the files hold now, if it is new and good; tell whether it was."""
        try:
            identity = await asyncio.to_thread(self._read)
        except TlsError as error:
            self.counters["tls_reloads_failed"] += 1
            if self._complaint != str(error):
                self._complaint = str(error)
                _logger.warning("node %s keeps the certificate it has: %s", self._node_id, error)
            return False
        self._complaint = ""
        if identity == self._identity:
            return False
        self._identity = identity
        self.counters["tls_reloads"] += 1
        _logger.info("node %s has a new certificate or new authorities", self._node_id)
        self.recheck()
        return True

    def recheck(self) -> None:
        """Look at once whether the peers that are connected are still to be trusted."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def warn_if_old(self) -> None:
        """Log that the node's own certificate ends soon, if it does and was not renewed."""
        own, now = self._identity.certificate, self._wall()
        left = own.expires_at - now
        if left < _WARN_LIFE_LEFT * (own.expires_at - own.valid_from):
            _logger.warning(
                "the certificate %s ends in %d minutes and has not been renewed",
                self._config.certificate,
                left // 60,
            )

    # ------------------------------------------------------------------ for gRPC

    def server(self) -> grpc.ServerCredentials:
        """Return what a server presents and demands; it follows every renewal."""
        return self_renewing(lambda: self._identity, TlsIdentity.server_configuration)

    def channel(
        self, address: str, to: NodeId, options: Mapping[str, int | str]
    ) -> grpc.aio.Channel:
        """Return a channel to one node, and to nobody else, whoever is at the address."""
        return self._identity.channel(address, to, options)

    # ------------------------------------------------------------------ for TCP connections

    def tcp_server(self) -> ssl.SSLContext:
        """Return what a listener presents and demands until the next renewal.

        Raises:
            OSError: this machine cannot do it now.
        """
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def tcp_client(self, to: NodeId) -> tuple[ssl.SSLContext, str]:
        """Return what is presented to one node, and the name that it must have proved.

        Raises:
            OSError: this machine cannot do it now.
        """
        name = dns_name_of(self._config.trust_domain, to)
        return self._context(ssl.PROTOCOL_TLS_CLIENT), name

    def _context(self, side: int) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        load_pair(context, self._identity.chain_pem, self._identity.key_pem)
        context.load_verify_locations(cadata=self._identity.authorities_pem.decode())
        return context

    # ------------------------------------------------------------------ the other end

    def peer(self, context: AuthContext) -> NodeCertificate:
        """Return the node at the other end of a connection to this node's server.

        Raises:
            ValueError: nobody of this cluster; the text says why.
        """
        certificate = self._identity.peer(context, self._wall())
        if reason := self.refusal(certificate):
            raise ValueError(reason)
        return certificate

    def refuse(self, node_ids: frozenset[int]) -> None:
        """Believe no certificate of these nodes, instead of those before; their streams end."""
        if node_ids != self._refused:
            self._refused = node_ids
            self.recheck()

    def refusal(self, certificate: NodeCertificate) -> str:
        """Say why a node is refused though its certificate is good; nothing if it is not."""
        if certificate.node_id not in self._refused:
            return ""
        return (
            f"the certificates of node {certificate.node_id} were revoked; use those of a member,"
            " or have this node added again"
        )

    async def until_distrusted(self, certificate: NodeCertificate) -> str:
        """Return, with the reason, as soon as a certificate of before must not be believed."""
        while True:
            if reason := self.refusal(certificate):
                return reason
            # What was valid once is not too early later, whatever a clock that is set back says.
            now = max(self._wall(), certificate.valid_from)
            if reason := certificate.distrusted(self._identity.authorities, now):
                return f"the certificate is not to be trusted any more: {reason}"
            # The wall clock may be set, so look again before long.
            seconds = min(certificate.expires_at - now + 0.01, _RECHECK_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._changed.wait()

    async def identify(self, address: str) -> NodeId:
        """Ask who is at an address; only a hint, which a channel to that node then proves.

        Raises:
            OSError: nobody of this trust domain.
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
            raise ConnectionError("no answer in time") from None
        except ssl.SSLCertVerificationError as error:
            raise ConnectionError(f"the certificate there: {error.verify_message}") from error
        except ValueError as error:
            raise ConnectionError(f"the certificate there is not a node's: {error}") from error

    # ------------------------------------------------------------------ the files

    def _read(self) -> TlsIdentity:
        config = self._config
        chain = _content(config.certificate, "certificate")
        key = _content(config.key, "key")
        authorities = _content(config.ca, "authorities")
        now = self._wall()
        return TlsIdentity.parse(config, chain, key, authorities, now, node_id=self._node_id)


def operator_credentials(config: TlsConfig) -> Credentials:
    """Return credentials to ask nodes with, of whichever node the certificate is.

    Raises:
        TlsError: the files cannot be used.
    """
    chain = certificates_in(_content(config.certificate, "certificate"), config.certificate)
    try:
        node_id = NodeCertificate.parse(chain, config.trust_domain).node_id
    except ValueError as error:
        raise TlsError(
            f"the certificate {config.certificate} is not a node's: {error}; use a node's, with its"
            " trust domain"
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
