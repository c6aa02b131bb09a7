"""The controller's operator certificate, obtained with its pod's service account token.

The certificate is kept in memory. Kubernetes rotates the token, so the controller simply joins
again after a third of the certificate's lifetime. If no router responds, it keeps using the current
certificate.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from pathlib import Path

from conveyor_grpc.clients.identity import join_as_pod
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.authority import LIFETIME_S, key_pem, new_key, request_for
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.credentials import RENEWED_AFTER
from conveyor_grpc.identity.principals import router_name
from conveyor_grpc.wire.identity_pb2 import JoinRequest

TRUST_DOMAIN = "conveyor"
JOIN_TIMEOUT_S = 10.0
RETRY_S = 2.0
LOOK_S = 60.0

_log = logging.getLogger(__name__)


class PodIdentity:
    """The certificate of this process.

    Args:
        routers: The addresses of the routers that issue it.
        token: The file with the pod's service account token for the audience `conveyor`.
        authorities: A PEM file with the routers' CAs.
    """

    def __init__(self, routers: Sequence[str], token: Path, authorities: Path) -> None:
        self._routers = routers
        self._token = token
        self._authorities = authorities
        self._key = new_key()
        self._presented: Presented | None = None
        self._got_at = 0.0
        self._said = ""

    async def security(self) -> CallSecurity:
        """Wait for the first certificate, and return the TLS settings for calls to routers."""
        while self._presented is None:
            await self._join()
            if self._presented is None:
                await asyncio.sleep(RETRY_S)
        return CallSecurity(router_name(TRUST_DOMAIN), self._newest)

    async def keep_new(self) -> None:
        """Renew the certificate when it is due, until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            if time.time() > self._got_at + RENEWED_AFTER * LIFETIME_S:
                await self._join()

    async def _join(self) -> None:
        """Request a certificate once, and log a failure unless it repeats the previous one."""
        try:
            answer = await join_as_pod(
                self._routers,
                JoinRequest(request=request_for(self._key)),
                token=self._token,
                authorities=self._authorities,
                trust_domain=TRUST_DOMAIN,
                timeout_s=JOIN_TIMEOUT_S,
            )
        except (ControlError, OSError) as error:
            if self._said != str(error):
                self._said = str(error)
                _log.warning("cannot get a certificate from the routers; retrying: %s", error)
            return
        self._said = ""
        self._presented = Presented(answer.authorities, key_pem(self._key), answer.certificate)
        self._got_at = time.time()

    def _newest(self) -> Presented:
        assert self._presented is not None
        return self._presented
