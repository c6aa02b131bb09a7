"""The client for certificates, join tokens and revocations."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.convert.services import duration
from conveyor_grpc.errors import UnauthenticatedError, UnreachableError
from conveyor_grpc.identity.authority import load_key, request_for
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import write_whole
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.pods import pod_security
from conveyor_grpc.wire import identity_pb2 as wire
from conveyor_grpc.wire.identity_pb2_grpc import IdentityServiceStub

_PROBE_S = 1.0


class IdentityClient:
    """Calls `IdentityService`."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        self._channel = channel
        self._timeout_s = timeout_s

    async def join(self, request: wire.JoinRequest) -> wire.JoinResponse:
        """Request a first certificate. Retries with the same key use the token only once."""
        return await self._channel.call(
            lambda channel: IdentityServiceStub(channel).Join,
            request,
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def renew(self, request: bytes, *, worker: int = 0) -> wire.RenewResponse:
        """Renew the caller's certificate on any router.

        If `worker` is set, request a certificate for that worker process of this sidecar instead.
        """
        return await self._channel.call_any(
            lambda channel: IdentityServiceStub(channel).Renew,
            wire.RenewRequest(request=request, worker=worker),
            timeout_s=self._timeout_s,
        )

    async def create_token(
        self, token: JoinToken, role: str, *, namespace: str, uses: int, lifetime_s: float
    ) -> Sequence[str]:
        """Register a join token, and return the routers' addresses."""
        request = wire.CreateTokenRequest(
            token_id=token.token_id,
            public_key=token.public_key,
            role=role,
            namespace=namespace,
            uses=uses,
            lifetime=duration(round(lifetime_s * 1000)),
        )
        response = await self._channel.call(
            lambda channel: IdentityServiceStub(channel).CreateToken,
            request,
            timeout_s=self._timeout_s,
            repeatable=True,
        )
        return response.router_addresses

    async def tokens(self) -> Sequence[wire.Token]:
        """Return the valid join tokens."""
        response = await self._channel.call(
            lambda channel: IdentityServiceStub(channel).ListTokens,
            wire.ListTokensRequest(),
            timeout_s=self._timeout_s,
            repeatable=True,
        )
        return response.tokens

    async def delete_token(self, token_id: str) -> bool:
        """Delete a join token, and return whether it existed."""
        response = await self._channel.call(
            lambda channel: IdentityServiceStub(channel).DeleteToken,
            wire.DeleteTokenRequest(token_id=token_id),
            timeout_s=self._timeout_s,
            repeatable=True,
        )
        return response.existed

    async def revoke(
        self, role: str, name: str, *, namespace: str, reason: str, force: bool = False
    ) -> wire.RevokeResponse:
        """Revoke all current certificates of an identity.

        Raises:
            NotFoundError: The routers do not know the identity, and `force` is false.
        """
        request = wire.RevokeRequest(
            role=role, name=name, namespace=namespace, reason=reason, force=force
        )
        return await self._channel.call(
            lambda channel: IdentityServiceStub(channel).Revoke,
            request,
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def access(self, *, namespace: str = "") -> Sequence[wire.Access]:
        """Return the identities that have access, and those that are revoked."""
        response = await self._channel.call(
            lambda channel: IdentityServiceStub(channel).ListAccess,
            wire.ListAccessRequest(namespace=namespace),
            timeout_s=self._timeout_s,
            repeatable=True,
        )
        return response.identities

    async def report_certificates(self, seen: Sequence[wire.SeenCertificate]) -> None:
        """Tell the leader which certificates this router has issued or seen."""
        await self._channel.call(
            lambda channel: IdentityServiceStub(channel).ReportCertificates,
            wire.ReportCertificatesRequest(certificates=seen),
            timeout_s=self._timeout_s,
            repeatable=True,
        )


async def renew_certificate(client: IdentityClient, credentials: Credentials) -> None:
    """Renew the certificate of this process or user, and replace its files.

    Raises:
        ControlError: No router responded, or the renewal was rejected.
        OSError: The files cannot be written.
        ValueError: The key is not a P-256 key, so it was not issued by Conveyor.
    """
    answer = await client.renew(request_for(load_key(credentials.newest().key_pem)))
    files = credentials.files
    await asyncio.to_thread(write_whole, files.authorities, answer.authorities)
    await asyncio.to_thread(write_whole, files.certificate, answer.certificate)
    credentials.refresh()


async def join_cluster(
    token: JoinToken, request: wire.JoinRequest, *, timeout_s: float
) -> wire.JoinResponse:
    """Join the cluster that a token names, and return the first certificate.

    Raises:
        UnauthenticatedError: The token is invalid or has expired.
        ControlError: No router responded, or there is no leader.
    """
    security = CallSecurity.to_join(token, time.time())
    async with LeaderChannel(token.routers, security=security) as channel:
        try:
            return await IdentityClient(channel, timeout_s=timeout_s).join(request)
        except UnreachableError as error:
            for router in token.routers:
                if await _listens(router):
                    # An invalid token fails the TLS handshake, so the router cannot say why.
                    raise UnauthenticatedError(
                        f"{router} rejected the join token: the token has expired or was deleted, "
                        "the router belongs to another cluster or does not use certificates, or "
                        "the clocks differ by more than five minutes (local time is "
                        f"{time.strftime('%Y-%m-%d %H:%M', time.gmtime())} UTC); check the "
                        "clocks, or create a new token with `conveyor token create`"
                    ) from error
            raise


async def join_as_pod(
    routers: Sequence[str],
    request: wire.JoinRequest,
    *,
    token: Path,
    authorities: Path,
    trust_domain: str,
    timeout_s: float,
) -> wire.JoinResponse:
    """Join with a pod's service account token, and return the first certificate.

    Args:
        routers: The routers' addresses.
        request: The join request. The token is added to it.
        token: The token file, which Kubernetes rotates.
        authorities: A PEM file with the CAs of the routers' certificates.
        trust_domain: The cluster's name in certificates.
        timeout_s: The overall timeout.

    Raises:
        OSError: A file cannot be read.
        UnauthenticatedError: Kubernetes rejected the token.
        ControlError: No router responded, or there is no leader.
    """
    request.service_account_token = (await asyncio.to_thread(token.read_text)).strip()
    believed = await asyncio.to_thread(authorities.read_bytes)
    security = pod_security(believed, trust_domain, time.time())
    async with LeaderChannel(routers, security=security) as channel:
        return await IdentityClient(channel, timeout_s=timeout_s).join(request)


async def _listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(_PROBE_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except (OSError, ValueError):
        return False
    writer.transport.abort()
    return True
