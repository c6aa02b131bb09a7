"""Mutual TLS between the nodes of a cluster.

Without TLS, any client that can reach a node's port can announce a decision or read its tables.
With TLS, both ends authenticate with a node certificate, and the node ID that a caller claims must
match its certificate.

The certificate of node 3 in the cluster `example` has exactly one URI,
`spiffe://example/raft/node/3`, and the DNS name `node-3.raft.example`, so one certificate serves
both Raft and the control plane. That name is never resolved; a node can be called at any address.

Invariants:

- Unusable credentials are rejected when they are loaded, before any server or channel exists.
- A process has one identity. Installing a second one is an error, and so is installing one after
  the process has used plaintext.
- New connections use the newest files, and open connections are unaffected. The files are checked
  when a connection is made, so no background task is needed. Unusable new files are logged once and
  the old ones stay in use, because three files cannot be replaced atomically.
"""

from __future__ import annotations

import logging
import ssl
import time
from collections.abc import Callable, Mapping
from os import PathLike
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from pydantic import ValidationError

from conveyor_control.errors import ClusterTlsError
from conveyor_control.members import UNASSIGNED, NodeId
from conveyor_raft.config import TlsConfig
from conveyor_raft.errors import TlsError
from conveyor_raft.transport.certificates import NodeCertificate, dns_name_of
from conveyor_raft.transport.channels import open_channel
from conveyor_raft.transport.rpc_errors import refuse_caller
from conveyor_raft.transport.tls_identity import TlsIdentity, load_pair, self_renewing

NODE_ID_HEADER = "conveyor-node-id"
"""The gRPC metadata key in which a caller states its node ID."""

_logger = logging.getLogger(__name__)

_Pem = tuple[bytes, bytes, bytes]


class ClusterTls:
    """A node's certificate, private key and trusted CA certificates, for mutual TLS.

    Create it with `from_pem` or `from_files`. `server_name` is the cluster name that appears in the
    certificates of all nodes.

    ```python
    set_cluster_tls(ClusterTls.from_files("node.pem", "node.key", "ca.pem", "example"))
    ```
    """

    def __init__(
        self, config: TlsConfig, read: Callable[[], _Pem], reload_seconds: float = 0.0
    ) -> None:
        self._config = config
        self._read = read
        self._reload_seconds = reload_seconds
        self._looked_at = time.monotonic()
        self._complaint = ""
        self._pem = read()
        self._identity = self._parse(self._pem)

    @classmethod
    def from_pem(cls, cert: bytes, key: bytes, ca: bytes, server_name: str) -> ClusterTls:
        """Load credentials from PEM data. Use `renew` to replace them.

        Raises:
            ClusterTlsError: An argument is empty, the credentials do not match each other, or the
                certificate is not a node certificate of this cluster.
        """
        given = {"cert": cert, "key": key, "ca": ca, "server_name": server_name}
        _check_complete(given)
        return cls(_config("cert", "key", "ca", server_name), lambda: (cert, key, ca))

    @classmethod
    def from_files(
        cls,
        cert: str | PathLike[str],
        key: str | PathLike[str],
        ca: str | PathLike[str],
        server_name: str,
        *,
        reload_seconds: float = 1.0,
    ) -> ClusterTls:
        """Load credentials from PEM files. New connections pick up replaced files.

        The files are checked for changes at most once every `reload_seconds`.

        Raises:
            ClusterTlsError: A file cannot be read, or the credentials are invalid (see `from_pem`).
        """
        _check_complete({"cert": cert, "key": key, "ca": ca, "server_name": server_name})
        config = _config(cert, key, ca, server_name)
        return cls(config, lambda: (_file(cert), _file(key), _file(ca)), reload_seconds)

    @property
    def node_id(self) -> NodeId:
        """The node ID in the certificate."""
        return NodeId(self._identity.certificate.node_id)

    def renew(self, cert: bytes, key: bytes, ca: bytes) -> None:
        """Use new PEM data for new connections. Open connections are unaffected.

        Raises:
            ClusterTlsError: The credentials are invalid or belong to another node. The old ones
                stay in use.
        """
        pem = (cert, key, ca)
        identity = self._parse(pem, self.node_id)
        self._read, self._pem, self._identity = (lambda: pem), pem, identity

    def identity(self) -> TlsIdentity:
        """Return the credentials for new connections, reloading changed files. Thread-safe."""
        now = time.monotonic()
        if now - self._looked_at < self._reload_seconds:
            return self._identity
        self._looked_at = now
        try:
            pem = self._read()
            if pem != self._pem:
                identity = self._parse(pem, self.node_id)
                self._pem, self._identity = pem, identity
                _logger.info("node %s reloaded its TLS files for new connections", self.node_id)
            self._complaint = ""
        except ClusterTlsError as error:
            if self._complaint != str(error):
                self._complaint = str(error)
                _logger.warning("node %s keeps its previous TLS files: %s", self.node_id, error)
        return self._identity

    def server_credentials(self) -> grpc.ServerCredentials:
        """Return gRPC server credentials that require mutual TLS and follow renewals."""
        return self_renewing(self.identity, TlsIdentity.server_configuration)

    def socket_context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        """Return a new SSL context for one connection outside gRPC.

        The context requires a peer certificate and verifies its issuer. The caller must still check
        the peer's identity: with `dns_name` as a client, or with `node_of` as a server.

        Raises:
            OSError: The credentials cannot be loaded into the context.
        """
        identity = self.identity()
        server = purpose is ssl.Purpose.CLIENT_AUTH
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=identity.authorities_pem.decode())
        load_pair(context, identity.chain_pem, identity.key_pem)
        return context

    def dns_name(self, node: NodeId) -> str:
        """Return the DNS name in a node's certificate."""
        return dns_name_of(self._config.trust_domain, node)

    def node_of(self, certificate: bytes) -> NodeId:
        """Return the node ID in a verified DER certificate, or raise `ValueError`."""
        leaf = x509.load_der_x509_certificate(certificate)
        return NodeId(NodeCertificate.parse([leaf], self._config.trust_domain).node_id)

    def _parse(self, pem: _Pem, node_id: NodeId | None = None) -> TlsIdentity:
        try:
            return TlsIdentity.parse(self._config, *pem, time.time(), node_id=node_id)
        except TlsError as error:
            raise ClusterTlsError(str(error)) from error


# The process-wide identity


class _Process:
    """The TLS identity of this process, and whether it has used plaintext."""

    tls: ClusterTls | None = None
    in_the_clear = False


_process = _Process()


def set_cluster_tls(tls: ClusterTls) -> None:
    """Install `tls` for all cluster servers and channels that this process creates.

    Installing the same credentials again has no effect.

    Raises:
        ClusterTlsError: Other credentials are installed, or a plaintext server or channel has
            already been created.
    """
    if _process.in_the_clear:
        raise ClusterTlsError(
            "this process already has a cluster server or channel without TLS; call "
            "set_cluster_tls before creating the first one"
        )
    if _process.tls is not None and _process.tls.identity() != tls.identity():
        raise ClusterTlsError(
            f"this process already has other TLS credentials, for node {_process.tls.node_id}; to "
            "renew them, replace the files, or call renew() on the installed object"
        )
    _process.tls = _process.tls or tls


def cluster_tls() -> ClusterTls | None:
    """Return the credentials that `set_cluster_tls` installed, or None."""
    return _process.tls


def add_cluster_port(server: grpc.aio.Server, address: str, tls: ClusterTls | None = None) -> int:
    """Bind a server to an address, with TLS if `tls` is given or installed.

    Returns:
        The bound port, which is useful if `address` has port 0.

    Raises:
        RuntimeError: The address cannot be bound.
    """
    tls = tls or _process.tls
    if tls is None:
        _process.in_the_clear = True
        return server.add_insecure_port(address)
    return server.add_secure_port(address, tls.server_credentials())


def open_cluster_channel(
    address: str,
    to: NodeId,
    tls: ClusterTls | None = None,
    options: Mapping[str, int | str] | None = None,
) -> grpc.aio.Channel:
    """Open a channel to a node. With TLS, the peer must authenticate as that node.

    A channel keeps the certificate that it was created with. `PeerChannels` replaces channels after
    a renewal.
    """
    tls = tls or _process.tls
    if tls is None:
        _process.in_the_clear = True
        return open_channel(address, options)
    return tls.identity().channel(address, to, options)


async def calling_node(
    context: grpc.aio.ServicerContext[Any, Any], tls: ClusterTls | None = None
) -> NodeId:
    """Return the caller's node ID. Abort the call if it is foreign or claims a false ID.

    Without TLS, the claimed ID is trusted, and a caller that claims none is `UNASSIGNED`.
    """
    claimed = _claimed(context)
    if claimed is None:
        await context.abort(
            grpc.StatusCode.UNAUTHENTICATED, f"{NODE_ID_HEADER} must be a single numeric node ID"
        )
    tls = tls or _process.tls
    if tls is None:
        return claimed
    try:
        certificate = tls.identity().peer(context.auth_context(), time.time())
    except ValueError as error:
        await refuse_caller(context, error)
    proven = NodeId(certificate.node_id)
    if claimed not in {UNASSIGNED, proven}:
        await context.abort(
            grpc.StatusCode.PERMISSION_DENIED,
            f"the caller claims to be node {claimed}, but its certificate belongs to node {proven}",
        )
    return proven


def _claimed(context: grpc.aio.ServicerContext[Any, Any]) -> NodeId | None:
    """Return the node ID in the metadata: `UNASSIGNED` if absent, None if malformed."""
    values = [value for key, value in context.invocation_metadata() or () if key == NODE_ID_HEADER]
    if not values:
        return UNASSIGNED
    text = str(values[0])
    if len(values) > 1 or not (text.isascii() and text.isdecimal() and len(text) <= 20):
        return None
    return NodeId(int(text))


# Argument validation


def _check_complete(given: Mapping[str, object]) -> None:
    missing = [name for name, value in given.items() if not value or not str(value).strip()]
    if missing:
        raise ClusterTlsError(
            f"cluster TLS needs cert, key, ca and server_name; {', '.join(missing)} is missing"
        )


def _config(
    cert: str | PathLike[str], key: str | PathLike[str], ca: str | PathLike[str], server_name: str
) -> TlsConfig:
    try:
        return TlsConfig(certificate=cert, key=key, ca=ca, trust_domain=server_name)
    except ValidationError:
        raise ClusterTlsError(
            f"server_name {server_name!r:.80} is not a valid cluster name: use lower-case "
            "letters, digits, dots and dashes, as after spiffe:// in the certificates"
        ) from None


def _file(path: str | PathLike[str]) -> bytes:
    try:
        return Path(path).expanduser().read_bytes()
    except OSError as error:
        raise ClusterTlsError(f"{path} cannot be read: {error.strerror or error}") from error
