"""Obtains the sidecar's certificate.

The first available source is used: externally issued files (`security.certificate`), the data
directory, a join token (`join`), or the pod's service account token. A sidecar that has never had a
certificate uses plaintext, which routers accept on loopback and on trusted networks.

Invariants:

- The certificate names the sidecar and its namespace, so a renamed sidecar joins again.
- A sidecar never falls back to plaintext because its certificate has expired.
- Any router renews the certificate after a third of its lifetime. The remainder covers outages.
- The first worker requests the certificates of the other workers with its own credentials.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import TypeVar

from conveyor_config import SidecarSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients.identity import IdentityClient, join_as_pod, join_cluster
from conveyor_grpc.errors import (
    ControlError,
    DeniedError,
    InvalidRequestError,
    UnauthenticatedError,
    UnreachableError,
)
from conveyor_grpc.identity.authority import request_for
from conveyor_grpc.identity.credentials import Credentials, IdentityError, own_key
from conveyor_grpc.identity.files import IdentityFiles, keep_private, write_whole
from conveyor_grpc.identity.join_tokens import read_token
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import JoinRequest, JoinResponse, RenewResponse
from conveyor_sdk.process.backoff import Backoff
from conveyor_sidecar.errors import SidecarError
from conveyor_sidecar.routing.peers.security import PeerSecurity
from conveyor_sidecar.worker import worker_id

_log = logging.getLogger(__name__)

JOIN_TIMEOUT_S = 10.0
RETRY_S, RETRY_MAX_S = 2.0, 8.0
"""Retries are slow because each costs a router a TLS handshake, and many pods may be waiting."""
BEGINNING_S = 30.0
"""How long rejections are retried if they may come from a router that has not loaded its tokens."""
USED_TOKEN = "used-token"  # noqa: S105
"""The file next to the certificate with the ID of the join token already used (see `rejoin`)."""
NOBODY: Mapping[int, Path] = MappingProxyType({})

Answer = TypeVar("Answer", JoinResponse, RenewResponse)

_REFUSALS = (UnauthenticatedError, DeniedError, InvalidRequestError)


async def own_identity(
    settings: SidecarSettings, folder: Path, sidecar_id: str, others: Mapping[int, Path] = NOBODY
) -> PeerSecurity | None:
    """Return this sidecar's TLS identity, or None if it uses plaintext.

    Joining is retried until a router responds.

    Args:
        settings: The sidecar's settings.
        folder: The directory of its certificate.
        sidecar_id: Its ID.
        others: The certificate directories of the other workers, by worker number. Missing
            certificates are requested.

    Raises:
        SidecarError: The certificate or the token cannot be used.
    """
    try:
        security = await _found(settings, folder, sidecar_id)
        if security is not None:
            await _vouch(settings, security, others)
        return security
    except (IdentityError, OSError, ValueError) as error:
        raise SidecarError(f"this sidecar has no certificate: {error}") from error


async def _found(settings: SidecarSettings, folder: Path, sidecar_id: str) -> PeerSecurity | None:
    """Return this process's identity from the first source that has one."""
    security = settings.security
    principal = Principal(Role.SIDECAR, sidecar_id, settings.namespace)
    if security.certificate and security.key and security.ca:
        files = IdentityFiles(security.certificate, security.key, security.ca)
        return PeerSecurity(_checked(files, security.trust_domain, principal), renewed=False)
    files = IdentityFiles.within(folder)
    if reason := keep_private(folder):
        raise IdentityError(reason)
    if settings.join is None and security.service_account_token is None:
        if not files.complete:
            return None
        return PeerSecurity(_kept(files, security.trust_domain, principal))
    if not _is_kept(files, security.trust_domain, principal):
        await _join(settings, files, sidecar_id)
    return PeerSecurity(_checked(files, security.trust_domain, principal))


async def _vouch(
    settings: SidecarSettings, security: PeerSecurity, others: Mapping[int, Path]
) -> None:
    """Request certificates for the other workers that lack a valid one."""
    own = security.credentials
    async with LeaderChannel(settings.cluster_endpoint, security=security.routers) as channel:
        client = IdentityClient(channel, timeout_s=JOIN_TIMEOUT_S)
        for number, folder in others.items():
            files = IdentityFiles.within(folder)
            worker = replace(own.principal, name=worker_id(own.principal.name, number))
            if _is_kept(files, own.trust_domain, worker):
                continue
            request = request_for(own_key(files))
            try:
                answer = await _answered(partial(client.renew, request, worker=number))
            except IdentityError as error:
                raise IdentityError(f"cannot obtain one for worker {number}: {error}") from error
            _keep(files, answer)


def _is_kept(files: IdentityFiles, trust_domain: str, principal: Principal) -> bool:
    """Return whether the identity stored by a previous run is still usable."""
    if not files.complete:
        return False
    try:
        return Credentials(files, trust_domain).principal == principal
    except IdentityError as error:
        _log.warning("this sidecar needs a new certificate: %s", error)
        return False


def _kept(files: IdentityFiles, trust_domain: str, principal: Principal) -> Credentials:
    """Load the stored identity of a sidecar that has no token to request another."""
    try:
        return _checked(files, trust_domain, principal)
    except IdentityError as error:
        raise IdentityError(
            f"{error}. Set CONVEYOR_JOIN to a token from `conveyor token create --sidecar`; if "
            f"the routers no longer require certificates, delete {files.certificate.parent}"
        ) from error


def _checked(files: IdentityFiles, trust_domain: str, principal: Principal) -> Credentials:
    credentials = Credentials(files, trust_domain)
    credentials.require(principal)
    return credentials


async def _join(settings: SidecarSettings, files: IdentityFiles, sidecar_id: str) -> None:
    """Join the cluster and store the issued certificate."""
    request = JoinRequest(
        request=request_for(own_key(files)), name=sidecar_id, namespace=settings.namespace
    )
    _keep(files, await _answered(partial(request_certificate, settings, request)))
    if settings.join is not None:
        with contextlib.suppress(OSError, ValueError):  # The token file may have been deleted.
            used = read_token(settings.join.get_secret_value()).token_id
            write_whole(files.certificate.with_name(USED_TOKEN), used.encode())
    _log.info("obtained a certificate from the routers")


def _keep(files: IdentityFiles, answer: JoinResponse | RenewResponse) -> None:
    write_whole(files.authorities, answer.authorities)
    write_whole(files.certificate, answer.certificate)


async def _answered(ask: Callable[[], Awaitable[Answer]]) -> Answer:
    """Retry a request until the routers accept it or reject it permanently.

    Raises:
        IdentityError: The routers rejected the request.
    """
    said, began_s, backoff = "", time.monotonic(), Backoff(RETRY_S, RETRY_MAX_S, jitter=0.5)
    while True:
        try:
            return await ask()
        except ControlError as error:
            begins = isinstance(error.__cause__, UnreachableError)
            may_pass = begins and time.monotonic() < began_s + BEGINNING_S
            if isinstance(error, _REFUSALS) and not may_pass:
                raise IdentityError(str(error)) from error
            if said != str(error):
                said = str(error)
                _log.warning("waiting for a router to issue a certificate: %s", said)
        await asyncio.sleep(backoff.delay())


async def request_certificate(settings: SidecarSettings, request: JoinRequest) -> JoinResponse:
    """Request a certificate once, with the join token or the service account token."""
    routers: Sequence[str] = settings.cluster_endpoint
    if settings.join is not None:
        token = read_token(settings.join.get_secret_value())
        return await join_cluster(token.at(tuple(routers)), request, timeout_s=JOIN_TIMEOUT_S)
    security = settings.security
    assert security.service_account_token is not None
    if security.ca is None:
        raise IdentityError(
            "security.service_account_token requires security.ca to verify the routers"
        )
    return await join_as_pod(
        routers,
        request,
        token=security.service_account_token,
        authorities=security.ca,
        trust_domain=security.trust_domain,
        timeout_s=JOIN_TIMEOUT_S,
    )
