"""A router's own certificate: from where it is, and how it stays new.

What for: nobody should have to make certificates by hand. A router that others can reach proves
who it is, and wants the same of them. It gets its certificate from the first of these that there
is:

1. files of another authority (`security.certificate`, `key` and `ca`);
2. an authority in files (`security.ca` and `ca_key`), with which it issues its own;
3. its data directory, from its last run or restored from a backup;
4. the router that a join token leads to (`join`): it also hands over the cluster's authority;
5. nobody: then this is the first router of a cluster, and it makes an authority.

Rules kept: whoever can issue certificates renews its own after a third of its life, without asking
anybody. Routers that begin together cannot agree on an authority, so they are refused, with the
ways out.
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

FOLDER = "identity"
"""Within the data directory."""
LOOK_S = 60.0
JOIN_TIMEOUT_S = 30.0
JOIN_RETRY_S = 0.5


def is_secured(settings: RouterSettings) -> bool:
    """Whether callers have to prove who they are: wherever others can reach this router, unless the
    network is trusted.
    """
    if settings.insecure:
        return False
    security = settings.security
    given = settings.join or security.certificate or security.ca_key
    addresses = (settings.listen_addr, settings.raft_addr)
    files = IdentityFiles.within(settings.data_dir / FOLDER)
    return (
        bool(given)
        or not all(map(is_loopback, addresses))
        or files.complete
        or _path(files.authority_key).is_file()  # restored from a backup
    )


@dataclass(frozen=True, slots=True)
class OwnIdentity:
    """As whom this router speaks, and the authority, if it has it."""

    principal: Principal
    credentials: Credentials
    authority: Authority | None
    joining: Path
    """While this router joins a cluster, this file has the Raft addresses of the others."""

    @property
    def seeds(self) -> list[str]:
        """Raft addresses of the cluster that this router is joining; none if it has its place."""
        return self.joining.read_text().split() if self.joining.is_file() else []

    @property
    def tls(self) -> TlsConfig:
        """What Raft needs: it reads the same files."""
        files = self.credentials.files
        return TlsConfig(
            certificate=files.certificate,
            key=files.key,
            ca=files.authorities,
            trust_domain=self.credentials.trust_domain,
        )

    async def keep_new(self) -> None:
        """Renew the certificate in time, for as long as the router lives."""
        if self.authority is None:
            return  # whoever has made the files renews them
        while True:
            await asyncio.sleep(LOOK_S)
            if not self.credentials.is_old:
                continue
            try:
                await asyncio.to_thread(self.renew)
            except (OSError, IdentityError, ValueError) as error:
                _log.warning("the certificate cannot be renewed, and is tried again: %s", error)

    def renew(self) -> None:
        """Issue the next certificate, for the same key.

        Raises:
            OSError: the data directory cannot be written.
            ValueError: the authority has expired.
        """
        assert self.authority is not None
        credentials = self.credentials
        _issue(self.authority, self.principal, credentials.files, credentials.trust_domain)
        credentials.refresh()


async def own_identity(settings: RouterSettings, newcomers: Newcomers) -> OwnIdentity:
    """Return this router's identity, got from where it is first found (see above).

    Raises:
        ConfigError: there is no way to one with these settings, or a file cannot be used.
    """
    try:
        return await _found(settings, newcomers)
    except (IdentityError, OSError, ValueError) as error:
        raise ConfigError(f"this router has no certificate: {error}") from error


async def _found(settings: RouterSettings, newcomers: Newcomers) -> OwnIdentity:
    security, principal = settings.security, Principal(Role.ROUTER, str(settings.node_id))
    files = IdentityFiles.within(settings.data_dir / FOLDER)
    for private in (files.key.parent, files.authority_key, security.ca_key):
        if private is not None and (reason := keep_private(private)):
            raise ValueError(reason)
    authority, joining = None, settings.data_dir / FOLDER / "joining"
    if security.certificate and security.key and security.ca:
        files = IdentityFiles(security.certificate, security.key, security.ca)
        if security.ca_key is not None:
            authority = Authority.load(security.ca.read_bytes(), security.ca_key.read_bytes())
    else:
        if security.ca and security.ca_key:
            given = security.ca.read_bytes()
            authority = Authority.load(given, security.ca_key.read_bytes())
            # Kept like one of its own, for `conveyor login` and for a start without these settings.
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
    """Make the authority of a new cluster; refuse where others would make theirs."""
    no_use = {files.key.parent.name, "lost+found"}  # the latter is on new disks
    used = settings.data_dir.is_dir() and any(
        path.name not in no_use for path in settings.data_dir.iterdir()
    )
    if settings.peers or used:
        raise ConfigError(
            "routers that begin together on a network, or have worked without certificates, need"
            " one authority: give all of them security.ca and security.ca_key (conveyor authority"
            " FOLDER). Or start the first of a new cluster without --peers, and have the others"
            " join it (conveyor token create --router; --join). CONVEYOR_INSECURE=true does without"
            " certificates where the network is trusted"
        )
    authority = Authority.create(time.time())
    write_whole(files.authorities, authority.pem)
    write_whole(_path(files.authority_key), authority.key_pem, private=True)
    _log.info(
        "this router has made the authority of a new cluster: `conveyor login --data-dir %s` lets"
        " you in, `conveyor token create` others",
        settings.data_dir,
    )
    return authority


async def _join(settings: RouterSettings, files: IdentityFiles, joining: Path) -> Authority:
    """Have the cluster of the join token take this router in."""
    assert settings.join is not None
    token = read_token(settings.join.get_secret_value())
    if not token.routers:
        raise ValueError("the join token names no router; make one with conveyor token create")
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
    # The authority's key comes last: with it the next start begins where this one has ended.
    write_whole(joining, "\n".join(answer.raft_addresses).encode())
    write_whole(files.authorities, answer.authorities)
    write_whole(_path(files.authority_key), answer.authority_key, private=True)
    return authority


async def _admitted(token: JoinToken, request: JoinRequest) -> JoinResponse:
    """Ask until the leader can count a use of the token: it cannot while a member has not answered
    it yet, such as one that joins at the same moment.

    Raises:
        ControlError: as `join_cluster`; `RefusedError` if that has lasted for `JOIN_TIMEOUT_S`.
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
                _log.info("this router waits for its certificate: %s", said)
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
