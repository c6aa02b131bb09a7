"""Obtains and renews a router's own certificate.

A router that is reachable from other machines uses mutual TLS. It takes its certificate from the
first of these sources that is available:

1. Externally issued files (`security.certificate`, `key` and `ca`).
2. A CA in files (`security.ca` and `ca_key`), with which it issues its own certificate.
3. Its data directory, from an earlier run or a restored backup.
4. The cluster of a join token (`join`), which also sends it the CA.
5. A new CA, which it creates as the first router of a cluster.

A router that has the CA's key renews its own certificate after a third of its lifetime. Routers
that bootstrap together cannot agree on a new CA, so they fail to start and list the alternatives.
"""

from __future__ import annotations

import asyncio
import logging
import time
from dataclasses import dataclass
from pathlib import Path

from conveyor_config import ConfigError, RouterSettings, is_loopback
from conveyor_grpc.clients.identity import join_cluster
from conveyor_grpc.errors import ControlError, RefusedError
from conveyor_grpc.identity.authority import Authority, request_for
from conveyor_grpc.identity.credentials import Credentials, IdentityError, Newcomers, own_key
from conveyor_grpc.identity.files import Cluster, IdentityFiles, keep_private, write_whole
from conveyor_grpc.identity.join_tokens import JoinToken, read_token
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import JoinRequest, JoinResponse
from conveyor_raft.config import TlsConfig

_log = logging.getLogger(__name__)

DIRECTORY = "identity"
"""The identity directory, relative to the data directory."""
LOOK_S = 60.0
JOIN_TIMEOUT_S = 30.0
JOIN_RETRY_S = 0.5


def is_secured(settings: RouterSettings) -> bool:
    """Return whether this router requires mutual TLS.

    It does if it has an identity or is reachable from other machines, unless `insecure` is set.
    """
    if settings.insecure:
        return False
    security = settings.security
    given = settings.join or security.certificate or security.ca_key
    addresses = (settings.listen_addr, settings.raft_addr)
    files = IdentityFiles.within(settings.data_dir / DIRECTORY)
    return (
        bool(given)
        or not all(map(is_loopback, addresses))
        or files.complete
        or _path(files.authority_key).is_file()  # Restored from a backup.
    )


@dataclass(frozen=True, slots=True)
class OwnIdentity:
    """This router's identity, and the CA if it has the key."""

    principal: Principal
    credentials: Credentials
    authority: Authority | None
    joining: Path
    """The file that holds the other members' Raft addresses while this router is joining."""

    @property
    def seeds(self) -> list[str]:
        """The Raft addresses of the cluster being joined. Empty once this router is a voter."""
        return self.joining.read_text().split() if self.joining.is_file() else []

    @property
    def tls(self) -> TlsConfig:
        """The TLS configuration for Raft, which reads the same files."""
        files = self.credentials.files
        return TlsConfig(
            certificate=files.certificate,
            key=files.key,
            ca=files.authorities,
            trust_domain=self.credentials.trust_domain,
        )

    async def keep_new(self) -> None:
        """Renew the certificate when it is due, until cancelled."""
        if self.authority is None:
            return  # The external issuer renews the files.
        while True:
            await asyncio.sleep(LOOK_S)
            if not self.credentials.is_old:
                continue
            try:
                await asyncio.to_thread(self.renew)
            except (OSError, IdentityError, ValueError) as error:
                _log.warning("cannot renew the certificate; retrying: %s", error)

    def renew(self) -> None:
        """Issue a new certificate for the same key.

        Raises:
            OSError: The data directory is not writable.
            ValueError: The CA has expired.
        """
        assert self.authority is not None
        credentials = self.credentials
        _issue(self.authority, self.principal, credentials.files, credentials.trust_domain)
        credentials.refresh()


async def own_identity(settings: RouterSettings, newcomers: Newcomers) -> OwnIdentity:
    """Return this router's identity from the first available source.

    Raises:
        ConfigError: The settings provide no source, or a file is unusable.
    """
    try:
        return await _found(settings, newcomers)
    except (IdentityError, OSError, ValueError) as error:
        raise ConfigError(f"cannot obtain a certificate for this router: {error}") from error


async def _found(settings: RouterSettings, newcomers: Newcomers) -> OwnIdentity:
    security, principal = settings.security, Principal(Role.ROUTER, str(settings.node_id))
    files = IdentityFiles.within(settings.data_dir / DIRECTORY)
    for private in (files.key.parent, files.authority_key, security.ca_key):
        if private is not None and (reason := keep_private(private)):
            raise ValueError(reason)
    authority, joining = None, settings.data_dir / DIRECTORY / "joining"
    if security.certificate and security.key and security.ca:
        files = IdentityFiles(security.certificate, security.key, security.ca)
        if security.ca_key is not None:
            authority = Authority.load(security.ca.read_bytes(), security.ca_key.read_bytes())
    else:
        if security.ca and security.ca_key:
            given = security.ca.read_bytes()
            authority = Authority.load(given, security.ca_key.read_bytes())
            # Store a copy for `conveyor login`, and for starts without these settings.
            write_whole(files.authorities, given)
            write_whole(_path(files.authority_key), authority.key_pem, private=True)
        elif _path(files.authority_key).is_file():
            authority = Authority.load(
                files.authorities.read_bytes(), _path(files.authority_key).read_bytes()
            )
        elif settings.join is not None:
            authority = await _join(settings, files, joining)
        else:
            authority = _first_authority(settings, files)
        _issue(authority, principal, files, security.trust_domain)
    credentials = Credentials(files, security.trust_domain, newcomers=newcomers)
    credentials.require(principal)
    address = settings.advertise_addr or settings.listen_addr
    await asyncio.to_thread(Cluster(security.trust_domain, (address,)).write, joining.parent)
    return OwnIdentity(principal, credentials, authority, joining)


def _first_authority(settings: RouterSettings, files: IdentityFiles) -> Authority:
    """Create the CA of a new cluster, unless other routers would create their own."""
    no_use = {files.key.parent.name, "lost+found"}  # New file systems have lost+found.
    used = settings.data_dir.is_dir() and any(
        path.name not in no_use for path in settings.data_dir.iterdir()
    )
    if settings.peers or used:
        raise ConfigError(
            "routers that bootstrap together over a network, or that previously ran without "
            "certificates, need a shared certificate authority: create one (conveyor authority "
            "DIRECTORY) and set security.ca and security.ca_key on all of them. For a new cluster, "
            "you can instead start one router without --peers and let the others join it "
            "(conveyor token create --router; --join). On a trusted network, "
            "CONVEYOR_INSECURE=true disables certificates"
        )
    authority = Authority.create(time.time())
    write_whole(files.authorities, authority.pem)
    write_whole(_path(files.authority_key), authority.key_pem, private=True)
    _log.info(
        "created the certificate authority of a new cluster; log in with `conveyor login "
        "--data-dir %s`, and admit others with `conveyor token create`",
        settings.data_dir,
    )
    return authority


async def _join(settings: RouterSettings, files: IdentityFiles, joining: Path) -> Authority:
    """Join the cluster of the join token, and store its CA."""
    assert settings.join is not None
    token = read_token(settings.join.get_secret_value())
    if not token.routers:
        raise ValueError(
            "the join token has no router address; create a new one with `conveyor token create`"
        )
    if token.trust_domain != settings.security.trust_domain:
        raise ValueError(
            f"the join token is for the trust domain {token.trust_domain}; set"
            f" security.trust_domain to it"
        )
    request = JoinRequest(request=request_for(own_key(files)), name=str(settings.node_id))
    try:
        answer = await _admitted(token, request)
    except ControlError as error:
        raise ValueError(f"{error}") from error
    authority = Authority.load(answer.authorities, answer.authority_key)
    # Write the CA's key last. Its presence tells the next start that the join is complete.
    write_whole(joining, "\n".join(answer.raft_addresses).encode())
    write_whole(files.authorities, answer.authorities)
    write_whole(_path(files.authority_key), answer.authority_key, private=True)
    return authority


async def _admitted(token: JoinToken, request: JoinRequest) -> JoinResponse:
    """Join, and retry while the leader cannot record the token's use.

    The leader cannot do so until every member has reported its command level, including one that is
    joining at the same time.

    Raises:
        ControlError: As for `join_cluster`. `RefusedError` is raised only after `JOIN_TIMEOUT_S`.
    """
    ends_s, said = time.monotonic() + JOIN_TIMEOUT_S, ""
    while True:
        try:
            return await join_cluster(token, request, timeout_s=JOIN_TIMEOUT_S)
        except RefusedError as error:
            if time.monotonic() >= ends_s:
                raise
            if said != str(error):
                said = str(error)
                _log.info("waiting for a certificate: %s", said)
        await asyncio.sleep(JOIN_RETRY_S)


def _issue(
    authority: Authority, principal: Principal, files: IdentityFiles, trust_domain: str
) -> None:
    """Write a new certificate."""
    key = own_key(files).public_key()
    write_whole(files.certificate, authority.issue(principal, key, trust_domain, time.time()))


def _path(path: Path | None) -> Path:
    assert path is not None
    return path
