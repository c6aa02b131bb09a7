"""Replaces a certificate that the routers reject, if the sidecar has a token to do so.

A certificate is rejected after it was revoked, or when the routers have a different certificate
authority, as after a restore without the original one.

- The certificate is replaced only once the routers have issued another, so a stale token or an
  outage never costs a sidecar its identity.
- A revoked sidecar only uses a token that it did not have while its certificate was accepted. The
  leader enforces this too: it rejects every token created before the revocation.
- The new certificate has a new key, because the old key may be the reason for the revocation.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Mapping
from pathlib import Path

from cryptography import x509

from conveyor_config import SidecarSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.errors import ControlError, UnauthenticatedError, UnreachableError
from conveyor_grpc.identity.authority import key_pem, new_key, request_for
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.join_tokens import JoinToken, read_token
from conveyor_grpc.wire.identity_pb2 import JoinRequest, JoinResponse, RenewResponse
from conveyor_sidecar.own_identity import USED_TOKEN, request_certificate

INTERVAL_S = 5.0

_log = logging.getLogger(__name__)


class Rejoin:
    """Watches the join token, or a pod's trusted authorities, for a reason to join again.

    Args:
        settings: The sidecar's settings.
        credentials: The credentials of its first worker.
        channel: A channel to the routers that uses these credentials.
        workers: The identity directories of the other workers, by worker number.
    """

    def __init__(
        self,
        settings: SidecarSettings,
        credentials: Credentials,
        channel: LeaderChannel,
        workers: Mapping[int, Path],
    ) -> None:
        self._settings = settings
        self._credentials = credentials
        self._channel = channel
        self._workers = workers
        self._used_token = credentials.files.certificate.with_name(USED_TOKEN)
        self._key = new_key()
        """The same for each attempt, so that they count as one use of the token."""
        self._workers_outdated = False

    async def run(self) -> None:
        """Check immediately and then periodically, until cancelled."""
        logged = ""
        while True:
            try:
                await self.check()
                logged = ""
            except (ControlError, OSError, ValueError) as error:
                if logged != str(error):
                    logged = str(error)
                    _log.warning("keeping the current certificate for now: %s", error)
            await asyncio.sleep(INTERVAL_S * random.uniform(0.5, 1.5))

    async def check(self) -> None:
        """Join again if necessary. Calls the routers only if joining is possible."""
        token, other_authority = await asyncio.to_thread(self._means)
        if token is not None or other_authority:
            try:
                await SidecarClient(self._channel).links_are_open()
            except UnauthenticatedError:
                if token is None:
                    return
                await self._join()
            except UnreachableError:  # an outage, or a failed TLS handshake
                if not other_authority:
                    return
                await self._join()
            else:
                if other_authority and not self._workers_outdated:
                    return
                # The previous process may have ended before it had replaced these.
                self._workers_outdated = True
        if self._workers_outdated:
            await self._replace_workers()
            self._workers_outdated = False
        if token is not None:
            await asyncio.to_thread(write_whole, self._used_token, token.token_id.encode())

    def _means(self) -> tuple[JoinToken | None, bool]:
        """Return the token if it is new, and whether the settings trust another authority."""
        settings, identity = self._settings, self._credentials.newest()
        token = None
        if settings.join is not None:
            try:
                token = read_token(settings.join.get_secret_value())
            except FileNotFoundError:  # The token is needed only to join, so it is often deleted.
                return None, False
            trusted = token.authorities_pem(time.time())
            if self._used_token.is_file() and self._used_token.read_text() == token.token_id:
                token = None
        elif settings.security.service_account_token and settings.security.ca:
            trusted = settings.security.ca.read_bytes()
        else:
            return None, False
        own = [one.public_key() for one in identity.authorities]
        offered = x509.load_pem_x509_certificates(trusted)
        return token, all(one.public_key() not in own for one in offered)

    async def _join(self) -> None:
        who = self._credentials.principal
        request = JoinRequest(
            request=request_for(self._key), name=who.name, namespace=who.namespace
        )
        answer = await request_certificate(self._settings, request)
        await asyncio.to_thread(_replace, self._credentials.files, key_pem(self._key), answer)
        self._credentials.refresh()
        self._key, self._workers_outdated = new_key(), True
        _log.warning(
            "the routers rejected this sidecar's certificate; it has joined the cluster again"
        )

    async def _replace_workers(self) -> None:
        for number, directory in self._workers.items():
            key = new_key()
            answer = await IdentityClient(self._channel).renew(request_for(key), worker=number)
            await asyncio.to_thread(_replace, IdentityFiles.within(directory), key_pem(key), answer)


def _replace(files: IdentityFiles, key: bytes, answer: JoinResponse | RenewResponse) -> None:
    """Write an identity. A crash midway leaves it invalid, so the next start joins again."""
    write_whole(files.key, key, private=True)
    write_whole(files.authorities, answer.authorities)
    write_whole(files.certificate, answer.certificate)
