"""The TLS identity of a process, and the verification of its peers.

One certificate secures all traffic between processes: calls, records on both transports, and Raft,
which reads the same files. It is renewed while the process runs.

Invariants:

- Connections use mutual TLS 1.3.
- Each caller's issuer is verified again after the handshake, because the handshake also admits
  holders of join tokens, who may only request a certificate.
- New connections use the newest files, which are checked at most once per second. Unusable files
  are reported once, and the previous ones stay in use.
- A connection does not outlive the trust in its peer. Handlers of long-lived connections are
  notified through `watched` when a peer is revoked or its CA is removed.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, Protocol

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from conveyor_grpc.identity.authority import key_pem, load_any_key, load_key, new_key
from conveyor_grpc.identity.files import IdentityFiles, keep_private, write_whole
from conveyor_grpc.identity.principals import Principal, Role, principal_in
from conveyor_raft.transport.certificates import PeerCertificate, plain_pem
from conveyor_raft.transport.tls_identity import (
    AuthContext,
    check_secured,
    load_pair,
    peer_chain,
    self_renewing,
)

_log = logging.getLogger(__name__)

LOOK_S = 1.0
WATCH_S = 2.0
"""The interval at which the files are checked while calls or connections are open."""
RENEWED_AFTER = 1 / 3
"""The fraction of its lifetime after which a certificate is renewed."""
CALLERS_MAX = 4_096
"""The size of the cache of verified certificates."""


class Newcomers(Protocol):
    """The currently valid join tokens of a cluster. Implementations must be thread-safe."""

    def anchors_pem(self) -> bytes:
        """Return the trust anchors that let token holders connect."""
        ...

    def anchor(self, token_id: str) -> x509.Certificate | None:
        """Return the trust anchor of a token, or None if the token is unknown or has expired."""
        ...


class IdentityError(Exception):
    """A certificate, key or CA file is unusable. The message names it and the remedy."""


class Caller(NamedTuple):
    """An authenticated peer."""

    principal: Principal
    certificate: PeerCertificate
    authorities: Sequence[x509.Certificate]
    """The CAs that were trusted when the peer was verified."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A validated snapshot of the identity files."""

    principal: Principal
    certificate: PeerCertificate
    authorities: tuple[x509.Certificate, ...]
    chain_pem: bytes
    key_pem: bytes = field(repr=False)
    authorities_pem: bytes

    @classmethod
    def read(cls, files: IdentityFiles, trust_domain: str, now: float) -> Identity:
        """Read the files and check that they match.

        Raises:
            IdentityError: The files are unusable.
        """
        chain_pem, key_pem, authorities_pem = (
            _content(path) for path in (files.certificate, files.key, files.authorities)
        )
        try:
            certificate = PeerCertificate.read(x509.load_pem_x509_certificates(chain_pem))
            principal = principal_in(certificate.uris, trust_domain)
        except ValueError as error:
            raise IdentityError(f"invalid certificate {files.certificate}: {error}") from error
        try:
            authorities = tuple(x509.load_pem_x509_certificates(authorities_pem))
        except ValueError as error:
            raise IdentityError(f"{files.authorities} contains no certificates: {error}") from error
        if reason := keep_private(files.key):
            raise IdentityError(reason)
        try:
            key = load_any_key(key_pem)
        except ValueError as error:
            raise IdentityError(f"invalid key {files.key}: {error}") from error
        if key.public_key() != certificate.chain[0].public_key():
            raise IdentityError(
                f"the key {files.key} does not match the certificate {files.certificate}"
            )
        if reason := certificate.distrusted(authorities, now):
            raise IdentityError(f"the certificate {files.certificate} cannot be used: {reason}")
        chain_pem, key_pem, authorities_pem = map(plain_pem, (chain_pem, key_pem, authorities_pem))
        return cls(principal, certificate, authorities, chain_pem, key_pem, authorities_pem)


def own_key(files: IdentityFiles) -> ec.EllipticCurvePrivateKey:
    """Return the process's private key, and create it on first use.

    Raises:
        ValueError: The file does not contain a usable key.
        OSError: The directory cannot be read or written.
    """
    if files.key.is_file():
        return load_key(files.key.read_bytes())
    key = new_key()
    write_whole(files.key, key_pem(key), private=True)
    return key


class Credentials:
    """The identity of this process, kept in sync with its files. Thread-safe.

    Args:
        files: The paths of the identity files.
        trust_domain: The cluster's name in certificates.
        newcomers: On routers, the join tokens whose holders may also connect.
        wall: The wall clock for validity checks.
    """

    def __init__(
        self,
        files: IdentityFiles,
        trust_domain: str,
        *,
        newcomers: Newcomers | None = None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Read the files.

        Raises:
            IdentityError: The files are unusable.
        """
        self.files = files
        self.trust_domain = trust_domain
        self._newcomers = newcomers
        self._wall = wall
        self._complaint = ""
        self._looked_at = time.monotonic()
        self._stamps = self._stamped()
        self._identity = Identity.read(files, trust_domain, wall())
        self._callers: dict[bytes, Caller] = {}
        self._joining: dict[bytes, Caller] = {}
        """A separate cache, because any client can pose as a joining pod and must not evict
        members.
        """
        self._revoked: Mapping[str, float] = {}
        self._watchers: set[Callable[[], None]] = set()
        self._watching: asyncio.TimerHandle | None = None

    @property
    def principal(self) -> Principal:
        """The principal of this process."""
        return self._identity.principal

    @property
    def is_old(self) -> bool:
        """Whether the certificate is due for renewal, after a third of its lifetime."""
        certificate = self.newest().certificate
        life_s = certificate.expires_at - certificate.valid_from
        return self._wall() > certificate.valid_from + RENEWED_AFTER * life_s

    @property
    def has_expired(self) -> bool:
        """Whether the certificate has expired and can no longer be renewed."""
        return self._wall() >= self.newest().certificate.expires_at

    def require(self, principal: Principal) -> None:
        """Check that the files belong to `principal`.

        Raises:
            IdentityError: They belong to another principal.
        """
        if self.principal != principal:
            raise IdentityError(
                f"the certificate {self.files.certificate} was issued to {self.principal}, but "
                f"this process is {principal}"
            )

    def newest(self) -> Identity:
        """Return the identity for new connections, reloading the files if they have changed."""
        if time.monotonic() - self._looked_at >= LOOK_S:
            self.refresh()
        return self._identity

    def refresh(self) -> None:
        """Reload the files now if they have changed."""
        self._looked_at = time.monotonic()
        stamps = self._stamped()
        if stamps == self._stamps:
            return
        try:
            identity = Identity.read(self.files, self.trust_domain, self._wall())
        except IdentityError as error:
            if self._complaint != str(error):  # The files can briefly mismatch during a renewal.
                self._complaint = str(error)
                _log.warning("keeping the current certificate: %s", error)
            return
        believed = self._identity.authorities
        # Reuse the object, so that callers are not verified again.
        if identity.authorities == believed:
            identity = replace(identity, authorities=believed)
        self._stamps, self._complaint = stamps, ""
        self._identity, self._callers = identity, {}

    # ---------------------------------------------------------------- own identity

    def server(self) -> grpc.ServerCredentials:
        """Return gRPC server credentials that require client certificates and follow renewals."""
        return self_renewing(self._offered, _configuration)

    def _offered(self) -> tuple[Identity, bytes]:
        """Return the current identity and the trust anchors of the join tokens."""
        return self.newest(), b"" if self._newcomers is None else self._newcomers.anchors_pem()

    def socket_context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        """Return a TLS context for non-gRPC connections, valid until the next renewal.

        Raises:
            OSError: The context cannot be created.
        """
        server, now = purpose is ssl.Purpose.CLIENT_AUTH, self.newest()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=now.authorities_pem.decode())
        load_pair(context, now.chain_pem, now.key_pem)
        return context

    # ---------------------------------------------------------------- peer verification

    def caller(self, context: AuthContext) -> Caller:
        """Authenticate the peer of a connection to this process's gRPC server.

        Raises:
            ValueError: The peer is not, or no longer, a member of this cluster.
        """
        leaf = b"".join(context.get("x509_pem_cert", ()))
        callers = self._callers  # gRPC's thread replaces the cache when the CAs change.
        known = callers.get(leaf) or self._joining.get(leaf) if leaf else None
        if known is None or not self._may_join(known):
            check_secured(context)
            known = self._proved(peer_chain(context))
            kept = self._joining if known.principal.role is Role.NEWCOMER else callers
            if len(kept) >= CALLERS_MAX:
                del kept[next(iter(kept))]
            kept[leaf] = known
        if reason := self.distrusted(known):
            raise ValueError(reason)
        return known

    def recent_callers(self) -> tuple[Caller, ...]:
        """Return the callers whose certificates were verified recently, revoked ones included."""
        return tuple(self._callers.values())

    def _may_join(self, known: Caller) -> bool:
        """Return False if the caller used a join token that is no longer valid."""
        if known.principal.role is not Role.NEWCOMER:
            return True
        tokens = self._newcomers
        return tokens is not None and tokens.anchor(known.principal.name) is known.authorities[0]

    def proved(self, chain: Sequence[bytes]) -> Caller:
        """Authenticate the peer of a non-gRPC connection.

        Args:
            chain: The peer's certificate chain in DER, leaf first.

        Raises:
            ValueError: The peer is not, or no longer, a member of this cluster.
        """
        found = self._proved([x509.load_der_x509_certificate(one) for one in chain])
        if reason := self.distrusted(found):
            raise ValueError(reason)
        return found

    def distrusted(self, caller: Caller) -> str:
        """Return why an authenticated caller is no longer trusted, or "" if it still is."""
        if self._wall() >= caller.certificate.expires_at:
            return "the certificate has expired; reconnect with a new one"
        for path in caller.principal.revoked_with if self._revoked else ():
            if caller.certificate.valid_from < self._revoked.get(path, 0.0):
                return f"the certificates of {Principal.of_path(path)} were revoked"
        believed = self._identity.authorities
        if caller.authorities is believed or caller.principal.role is Role.NEWCOMER:
            return ""
        reason = caller.certificate.distrusted(believed, self._wall())
        return reason and f"the certificate is no longer trusted: {reason}"

    def left_s(self, caller: Caller) -> float:
        """Return the seconds until the caller's certificate expires."""
        return caller.certificate.expires_at - self._wall()

    def revoke(self, identities: Mapping[str, float]) -> None:
        """Replace the revocation list, and abort the calls of newly revoked identities.

        Conveyor backdates its certificates by `SKEW_S`, so a revocation also covers certificates
        from a router that has not learned of it yet or whose clock differs.

        Args:
            identities: Maps URI paths to times. Certificates whose validity starts before that time
                are rejected.
        """
        if identities != self._revoked:
            self._revoked = dict(identities)
            for look in tuple(self._watchers):
                look()

    @contextmanager
    def watched(self, look: Callable[[], None]) -> Iterator[None]:
        """Call `look` whenever the revocations or the trusted CAs change, within the context.

        Use it only from the process's event loop.
        """
        self._watchers.add(look)
        if self._watching is None:
            self._watch(self._identity.authorities)
        try:
            yield
        finally:
            self._watchers.discard(look)

    def _watch(self, believed: Sequence[x509.Certificate]) -> None:
        """Poll the files for as long as there are watchers."""
        self._watching = None
        if not self._watchers:
            return
        self.newest()
        now = self._identity.authorities
        if now is not believed:
            for look in tuple(self._watchers):
                look()
        loop = asyncio.get_running_loop()
        self._watching = loop.call_later(WATCH_S, self._watch, now)

    def _proved(self, chain: Sequence[x509.Certificate]) -> Caller:
        authorities: Sequence[x509.Certificate] = self.newest().authorities
        try:
            certificate = PeerCertificate.read(chain)
            principal = principal_in(certificate.uris, self.trust_domain)
        except ValueError as error:
            raise ValueError(f"the certificate has no valid identity: {error}") from None
        if principal.role is Role.NEWCOMER:
            tokens = self._newcomers
            anchor = None if tokens is None else tokens.anchor(principal.name)
            if anchor is None:
                raise ValueError(
                    "the join token is used up or has expired; create a new one with `conveyor "
                    "token create`"
                )
            authorities = [anchor]
        if reason := certificate.distrusted(authorities, self._wall()):
            raise ValueError(f"the certificate is not trusted: {reason}")
        return Caller(principal, certificate, authorities)

    def _stamped(self) -> tuple[tuple[int, int, int], ...]:
        """Return the file metadata that changes when a file is replaced or written."""
        found = []
        for path in (self.files.certificate, self.files.key, self.files.authorities):
            try:
                status = path.stat()
            except OSError:
                found.append((0, 0, 0))
            else:
                found.append((status.st_mtime_ns, status.st_ino, status.st_size))
        return tuple(found)


def _configuration(offered: tuple[Identity, bytes]) -> grpc.ServerCertificateConfiguration:
    identity, anchors = offered
    return grpc.ssl_server_certificate_configuration(
        [(identity.key_pem, identity.chain_pem)], identity.authorities_pem + anchors
    )


def _content(path: Path) -> bytes:
    try:
        return path.expanduser().read_bytes()
    except OSError as error:
        raise IdentityError(f"cannot read {path}: {error.strerror or error}") from error
