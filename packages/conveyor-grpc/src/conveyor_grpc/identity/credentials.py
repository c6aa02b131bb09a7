"""`Credentials`: as whom a process speaks to the others of its cluster, and who speaks to it.

What for: one certificate serves everything between processes: calls, records over both carriers,
and Raft, which reads the same files. It is renewed while the process runs.

Rules kept:

* TLS 1.3, and a certificate of both ends.
* Who issued a certificate is proved again for each caller, not by the handshake alone: that also
  lets holders of join tokens in, who may do nothing but ask for a certificate.
* New connections use the newest files, which are looked at once a second at most. Files that cannot
  be used are reported once, and the old ones stay in use.
* A connection does not outlive the trust that it began with: whoever answers one for long is told
  when the other end is revoked, or its authority is not believed any more (`watched`).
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
"""How often the files are looked at while calls or connections are under way."""
RENEWED_AFTER = 1 / 3
"""Of a certificate's life."""
CALLERS_MAX = 4_096
"""Certificates that are remembered with whom they prove."""


class Newcomers(Protocol):
    """The join tokens of a cluster that are valid at the moment. Any thread may ask."""

    def anchors_pem(self) -> bytes:
        """Return what has to be trusted so that their holders can connect."""
        ...

    def anchor(self, token_id: str) -> x509.Certificate | None:
        """Return that of one token; None: there is no such token, or it has ended."""
        ...


class IdentityError(Exception):
    """A certificate, a key or authorities cannot be used; the text says which, and what to do."""


class Caller(NamedTuple):
    """Somebody who has proved who he is."""

    principal: Principal
    certificate: PeerCertificate
    authorities: Sequence[x509.Certificate]
    """Those that were believed at that time."""


@dataclass(frozen=True, slots=True)
class Identity:
    """What the files hold at one moment, checked."""

    principal: Principal
    certificate: PeerCertificate
    authorities: tuple[x509.Certificate, ...]
    chain_pem: bytes
    key_pem: bytes = field(repr=False)
    authorities_pem: bytes

    @classmethod
    def read(cls, files: IdentityFiles, trust_domain: str, now: float) -> Identity:
        """Read the files and check that they belong together.

        Raises:
            IdentityError: they cannot be used.
        """
        chain_pem, key_pem, authorities_pem = (
            _content(path) for path in (files.certificate, files.key, files.authorities)
        )
        try:
            certificate = PeerCertificate.read(x509.load_pem_x509_certificates(chain_pem))
            principal = principal_in(certificate.uris, trust_domain)
        except ValueError as error:
            raise IdentityError(f"the certificate {files.certificate}: {error}") from error
        try:
            authorities = tuple(x509.load_pem_x509_certificates(authorities_pem))
        except ValueError as error:
            raise IdentityError(f"{files.authorities} holds no certificates: {error}") from error
        if reason := keep_private(files.key):
            raise IdentityError(reason)
        try:
            key = load_any_key(key_pem)
        except ValueError as error:
            raise IdentityError(f"the key {files.key}: {error}") from error
        if key.public_key() != certificate.chain[0].public_key():
            raise IdentityError(f"the key {files.key} is not that of {files.certificate}")
        if reason := certificate.distrusted(authorities, now):
            raise IdentityError(f"the certificate {files.certificate} cannot be used: {reason}")
        chain_pem, key_pem, authorities_pem = map(plain_pem, (chain_pem, key_pem, authorities_pem))
        return cls(principal, certificate, authorities, chain_pem, key_pem, authorities_pem)


def own_key(files: IdentityFiles) -> ec.EllipticCurvePrivateKey:
    """Return the private key of a process, which it makes once.

    Raises:
        ValueError: the file holds none that can be used.
        OSError: the folder cannot be read or written.
    """
    if files.key.is_file():
        return load_key(files.key.read_bytes())
    key = new_key()
    write_whole(files.key, key_pem(key), private=True)
    return key


class Credentials:
    """The identity of this process, as its files have it. Any thread may ask.

    Args:
        files: Where it is.
        trust_domain: The cluster's name in certificates.
        newcomers: Who may connect besides those who have a certificate; of routers only.
        wall: The clock that certificates mean.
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
            IdentityError: they cannot be used.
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
        """Newcomers, apart: anybody may be one where pods join, and they must crowd nobody out."""
        self._revoked: Mapping[str, float] = {}
        self._watchers: set[Callable[[], None]] = set()
        self._watching: asyncio.TimerHandle | None = None

    @property
    def principal(self) -> Principal:
        """Who this process is."""
        return self._identity.principal

    @property
    def is_old(self) -> bool:
        """Whether it is time for the next certificate: a third of this one's life is over."""
        certificate = self.newest().certificate
        life_s = certificate.expires_at - certificate.valid_from
        return self._wall() > certificate.valid_from + RENEWED_AFTER * life_s

    @property
    def has_expired(self) -> bool:
        """Whether it is too late for a renewal: nobody takes this certificate any more."""
        return self._wall() >= self.newest().certificate.expires_at

    def require(self, principal: Principal) -> None:
        """Raise unless the files are those of a principal.

        Raises:
            IdentityError: naming whose they are.
        """
        if self.principal != principal:
            raise IdentityError(
                f"the certificate {self.files.certificate} is that of {self.principal}, and this is"
                f" {principal}"
            )

    def newest(self) -> Identity:
        """Return what new connections use, after a look at the files."""
        if time.monotonic() - self._looked_at >= LOOK_S:
            self.refresh()
        return self._identity

    def refresh(self) -> None:
        """Look at the files now."""
        self._looked_at = time.monotonic()
        stamps = self._stamped()
        if stamps == self._stamps:
            return
        try:
            identity = Identity.read(self.files, self.trust_domain, self._wall())
        except IdentityError as error:
            if self._complaint != str(error):  # a moment of disagreement between files is normal
                self._complaint = str(error)
                _log.warning("the certificate that was there stays in use: %s", error)
            return
        believed = self._identity.authorities
        if identity.authorities == believed:  # so that callers need not be proved once more
            identity = replace(identity, authorities=believed)
        self._stamps, self._complaint = stamps, ""
        self._identity, self._callers = identity, {}

    # ---------------------------------------------------------------- what this process presents

    def server(self) -> grpc.ServerCredentials:
        """Return what a gRPC server presents and demands; it follows every renewal."""
        return self_renewing(self._offered, _configuration)

    def _offered(self) -> tuple[Identity, bytes]:
        """What a server presents now, and the newcomers whom it lets in."""
        return self.newest(), b"" if self._newcomers is None else self._newcomers.anchors_pem()

    def socket_context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        """Return what connections beside gRPC are secured with until the next renewal.

        Raises:
            OSError: this machine cannot do it now.
        """
        server, now = purpose is ssl.Purpose.CLIENT_AUTH, self.newest()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=now.authorities_pem.decode())
        load_pair(context, now.chain_pem, now.key_pem)
        return context

    # ---------------------------------------------------------------- who is at the other end

    def caller(self, context: AuthContext) -> Caller:
        """Return who is at the other end of a connection to a gRPC server of this process.

        Raises:
            ValueError: nobody of this cluster, or not any more; the text says why.
        """
        leaf = b"".join(context.get("x509_pem_cert", ()))
        callers = self._callers  # gRPC's thread begins another one with new authorities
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
        """Whether the token is still valid by which somebody was proved; true without one."""
        if known.principal.role is not Role.NEWCOMER:
            return True
        tokens = self._newcomers
        return tokens is not None and tokens.anchor(known.principal.name) is known.authorities[0]

    def proved(self, chain: Sequence[bytes]) -> Caller:
        """Return who is at the other end of a connection beside gRPC.

        Args:
            chain: The certificates that he has shown, as DER, his own first.

        Raises:
            ValueError: nobody of this cluster, or not any more; the text says why.
        """
        found = self._proved([x509.load_der_x509_certificate(one) for one in chain])
        if reason := self.distrusted(found):
            raise ValueError(reason)
        return found

    def distrusted(self, caller: Caller) -> str:
        """Say why somebody who could prove who he is cannot any more; nothing if he can."""
        if self._wall() >= caller.certificate.expires_at:
            return "the certificate has expired; connect again with a new one"
        for path in caller.principal.revoked_with if self._revoked else ():
            if caller.certificate.valid_from < self._revoked.get(path, 0.0):
                return f"the certificates of {Principal.of_path(path)} were revoked"
        believed = self._identity.authorities
        if caller.authorities is believed or caller.principal.role is Role.NEWCOMER:
            return ""
        reason = caller.certificate.distrusted(believed, self._wall())
        return reason and f"the certificate is not to be trusted any more: {reason}"

    def left_s(self, caller: Caller) -> float:
        """Return for how many seconds somebody's certificate is still good."""
        return caller.certificate.expires_at - self._wall()

    def revoke(self, identities: Mapping[str, float]) -> None:
        """Believe no certificates of these, by the paths of their URIs, that are valid since before
        a time. Those of Conveyor are valid since `SKEW_S` before they were issued, so they include
        what a router still issues that has not heard of it, or has another time.

        This replaces what was said before. Calls under way of those who are new there end.
        """
        if identities != self._revoked:
            self._revoked = dict(identities)
            for look in tuple(self._watchers):
                look()

    @contextmanager
    def watched(self, look: Callable[[], None]) -> Iterator[None]:
        """Have `look` called whenever somebody is revoked, or other authorities are believed, for
        as long as the context lasts. For the event loop of the process.
        """
        self._watchers.add(look)
        if self._watching is None:
            self._watch(self._identity.authorities)
        try:
            yield
        finally:
            self._watchers.discard(look)

    def _watch(self, believed: Sequence[x509.Certificate]) -> None:
        """Look at the files again and again, until nobody watches."""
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
            raise ValueError(f"the certificate is nobody's: {error}") from None
        if principal.role is Role.NEWCOMER:
            tokens = self._newcomers
            anchor = None if tokens is None else tokens.anchor(principal.name)
            if anchor is None:
                raise ValueError(
                    "the join token has been used as often as it may be, or has expired; ask for"
                    " another one (conveyor token create)"
                )
            authorities = [anchor]
        if reason := certificate.distrusted(authorities, self._wall()):
            raise ValueError(f"the certificate is not to be trusted: {reason}")
        return Caller(principal, certificate, authorities)

    def _stamped(self) -> tuple[tuple[int, int, int], ...]:
        """What shows that a file was replaced or written."""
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
        raise IdentityError(f"{path} cannot be read: {error.strerror or error}") from error
