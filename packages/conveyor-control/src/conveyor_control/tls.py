"""`ClusterTls`: as whom a process speaks to the other nodes, for barriers, scans and lanes alike.

What for: whoever can reach a node's port could otherwise announce a decision, or read its tables.
With TLS both ends prove by certificate which node they are, and what a caller says of itself counts
only if its certificate says the same.

    set_cluster_tls(ClusterTls.from_files("node.pem", "node.key", "authorities.pem", "example"))

The certificate of node 3 in the cluster `example` has exactly one URI,
`spiffe://example/raft/node/3`, and the DNS name `node-3.raft.example`, so one certificate serves
Raft and the control plane. Names are never resolved; nodes are called at any address.

Rules kept:

* What cannot be used is refused when it is loaded, before anything listens or calls.
* A process has one identity. Another one on top of it is an error, as is one that comes when the
  process already speaks in the clear.
* New connections use the newest files; those that are open go on. Files are looked at when a
  connection is made, once a second at most, so nothing runs in between. New ones that cannot be
  used are reported once, and the old ones stay in use: three files are not replaced at once.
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
"""Metadata in which a caller says which node it is."""

_logger = logging.getLogger(__name__)

_Pem = tuple[bytes, bytes, bytes]


class ClusterTls:
    """A node's certificate, its key, and the authorities that it believes.

    Made by `from_pem` or `from_files`. `server_name` is the cluster's name, which the certificates
    of all its nodes have in theirs.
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
        """Take PEM texts; `renew` replaces them.

        Raises:
            ClusterTlsError: one is missing, they do not belong together, or the certificate is no
                node's of this cluster.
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
        """Take PEM files, which may be replaced at any time; seen at most `reload_seconds` later.

        Raises:
            ClusterTlsError: as `from_pem`; or a file cannot be read.
        """
        _check_complete({"cert": cert, "key": key, "ca": ca, "server_name": server_name})
        return cls(
            _config(cert, key, ca, server_name), lambda: (_file(cert), _file(key), _file(ca))
        )

    @property
    def node_id(self) -> NodeId:
        """The node whose certificate it is."""
        return NodeId(self._identity.certificate.node_id)

    def renew(self, cert: bytes, key: bytes, ca: bytes) -> None:
        """Use other PEM texts for new connections; those that are open go on.

        Raises:
            ClusterTlsError: they cannot be used, or are another node's; the old ones stay.
        """
        pem = (cert, key, ca)
        identity = self._parse(pem, self.node_id)
        self._read, self._pem, self._identity = (lambda: pem), pem, identity

    def identity(self) -> TlsIdentity:
        """Return what new connections use, after a look at the files. Any thread may ask."""
        now = time.monotonic()
        if now - self._looked_at < self._reload_seconds:
            return self._identity
        self._looked_at = now
        try:
            pem = self._read()
            if pem != self._pem:
                identity = self._parse(pem, self.node_id)
                self._pem, self._identity = pem, identity
                _logger.info("node %s uses new TLS files for new connections", self.node_id)
            self._complaint = ""
        except ClusterTlsError as error:
            if self._complaint != str(error):
                self._complaint = str(error)
                _logger.warning("node %s keeps the TLS files it had: %s", self.node_id, error)
        return self._identity

    def server_credentials(self) -> grpc.ServerCredentials:
        """Return what a server presents, and demands of its callers; it follows every renewal."""
        return self_renewing(self.identity, TlsIdentity.server_configuration)

    def socket_context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        """Return what a connection beside gRPC is secured with; a new one for each connection.

        It demands a certificate of the peer and proves who issued it. Of whom it is remains to be
        compared: by `dns_name` as a client, by `node_of` as a server.

        Raises:
            OSError: this machine cannot do it now.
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
        """Return the name that a node's certificate has."""
        return dns_name_of(self._config.trust_domain, node)

    def node_of(self, certificate: bytes) -> NodeId:
        """Return whose a proven certificate is; DER form. Raise `ValueError` if it is nobody's."""
        leaf = x509.load_der_x509_certificate(certificate)
        return NodeId(NodeCertificate.parse([leaf], self._config.trust_domain).node_id)

    def _parse(self, pem: _Pem, node_id: NodeId | None = None) -> TlsIdentity:
        try:
            return TlsIdentity.parse(self._config, *pem, time.time(), node_id=node_id)
        except TlsError as error:
            raise ClusterTlsError(str(error)) from error


# ---------------------------------------------------------------------- one identity a process


class _Process:
    """What this process speaks as."""

    tls: ClusterTls | None = None
    in_the_clear = False


_process = _Process()


def set_cluster_tls(tls: ClusterTls) -> None:
    """Let everything that this process serves and calls from now on speak as `tls`.

    The same files or texts again are no error.

    Raises:
        ClusterTlsError: there is another identity, or connections in the clear.
    """
    if _process.in_the_clear:
        raise ClusterTlsError(
            "this process already serves or calls other nodes without TLS; install it before the"
            " first server or channel is made"
        )
    if _process.tls is not None and _process.tls.identity() != tls.identity():
        raise ClusterTlsError(
            f"this process speaks as node {_process.tls.node_id} with other TLS files; to renew"
            " them, replace the files, or call renew() of what is installed"
        )
    _process.tls = _process.tls or tls


def cluster_tls() -> ClusterTls | None:
    """Return what `set_cluster_tls` has installed."""
    return _process.tls


def add_cluster_port(server: grpc.aio.Server, address: str, tls: ClusterTls | None = None) -> int:
    """Let a server listen for other nodes, by TLS if the process or `tls` has it.

    Returns:
        The port, also if `address` has port 0.

    Raises:
        RuntimeError: the address cannot be listened on.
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
    """Return a channel to a node; with TLS, to that node and nobody else at its address.

    A channel keeps the certificate it was made with, and `peer_channels` makes new ones in time.
    """
    tls = tls or _process.tls
    if tls is None:
        _process.in_the_clear = True
        return open_channel(address, options)
    return tls.identity().channel(address, to, options)


async def calling_node(
    context: grpc.aio.ServicerContext[Any, Any], tls: ClusterTls | None = None
) -> NodeId:
    """Return who calls; end the call if it is nobody of the cluster, or claims to be another.

    Without TLS it is who it says it is, and `UNASSIGNED` if it says nothing.
    """
    claimed = _claimed(context)
    if claimed is None:
        await context.abort(
            grpc.StatusCode.UNAUTHENTICATED, f"{NODE_ID_HEADER} must be a node's number, once"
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
            f"the certificate is node {proven}'s, and the caller says that it is node {claimed}",
        )
    return proven


def _claimed(context: grpc.aio.ServicerContext[Any, Any]) -> NodeId | None:
    """Return the node that the metadata names, UNASSIGNED if none, None if it is unreadable."""
    values = [value for key, value in context.invocation_metadata() or () if key == NODE_ID_HEADER]
    if not values:
        return UNASSIGNED
    text = str(values[0])
    if len(values) > 1 or not (text.isascii() and text.isdecimal() and len(text) <= 20):
        return None
    return NodeId(int(text))


# ---------------------------------------------------------------------- what was given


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
            f"server_name {server_name!r:.80} is no cluster's name: lower-case letters, digits,"
            " dots and dashes, as in the certificates after spiffe://"
        ) from None


def _file(path: str | PathLike[str]) -> bytes:
    try:
        return Path(path).expanduser().read_bytes()
    except OSError as error:
        raise ClusterTlsError(f"{path} cannot be read: {error.strerror or error}") from error
