"""Mutual TLS between sidecars, over gRPC and the stream transport.

All traffic between machines uses TLS, and a peer must be a sidecar of the same namespace. Traffic
on loopback is plaintext, as it is with local services. Any router renews the certificate after a
third of its lifetime; the remainder covers outages. An established connection stays open while the
certificate that opened it is valid, and new connections use the newest certificate.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from contextlib import ExitStack

from conveyor_config import is_loopback
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients.identity import IdentityClient, renew_certificate
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_sdk.carrier import MessageStream, StreamRefused
from conveyor_sidecar.errors import SidecarError

LOOK_S = 60.0
_EXPIRED_S = 1.0
"""The margin after a certificate's expiry at which it is checked, to allow for clock error."""

_log = logging.getLogger(__name__)


class PeerSecurity:
    """Provides a sidecar's certificate in the forms that its connections need.

    Args:
        credentials: The sidecar's credentials.
        renewed: Whether the routers renew the certificate. Otherwise its external issuer replaces
            the files.
    """

    def __init__(self, credentials: Credentials, *, renewed: bool = True) -> None:
        self.credentials = credentials
        self._renewed = renewed
        self.routers = CallSecurity.to_routers(credentials)
        """The TLS configuration for calls to routers."""
        self._peers = CallSecurity.to_sidecars(credentials, credentials.principal.namespace)
        self._used = credentials.newest()
        self._accepting = credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
        self._connecting = credentials.socket_context(ssl.Purpose.SERVER_AUTH)
        self.listening = credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
        """The TLS context of the stream listener; it picks up renewed certificates."""
        self.listening.sni_callback = self._accept
        self.on_network = False
        """Whether the sidecar listens on a network, in which case peers on loopback use TLS too."""

    def calls(self, endpoint: str) -> CallSecurity | None:
        """Return the TLS configuration for calls to a peer, or None for plaintext."""
        return None if self._is_beside(endpoint) else self._peers

    def streams(self, endpoint: str) -> tuple[ssl.SSLContext, str] | None:
        """Return the TLS context and server name for a peer's stream; None for plaintext."""
        if self._is_beside(endpoint):
            return None
        self._use_newest()
        return self._connecting, self._peers.server_name

    def _is_beside(self, endpoint: str) -> bool:
        return is_loopback(endpoint) and not self.on_network

    def admit(self, stream: MessageStream) -> None:
        """Authorize a peer's stream, and close it once the peer is no longer trusted.

        Trust ends when the peer's certificate expires or is revoked, or its authority is removed.

        Raises:
            StreamRefused: The peer is not, or is no longer, a sidecar of this namespace.
        """
        credentials = self.credentials
        try:
            peer = credentials.proved(stream.peer_chain)
        except ValueError as error:
            raise StreamRefused(str(error)) from None
        own, other = credentials.principal, peer.principal
        if (other.role, other.namespace) != (own.role, own.namespace):
            raise StreamRefused(f"{other} is not a peer of {own}")

        def look() -> None:
            if reason := credentials.distrusted(peer):
                stream.finish(reason)

        until = ExitStack()
        until.enter_context(credentials.watched(look))
        left_s = credentials.left_s(peer) + _EXPIRED_S
        until.callback(asyncio.get_running_loop().call_later(left_s, look).cancel)
        stream.when_closed(lambda _: until.close())

    async def keep_new(
        self, channel: LeaderChannel, anew: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """Renew the certificate before it expires, until cancelled.

        Args:
            channel: A channel to the routers.
            anew: Obtains a new certificate as at startup once this one has expired, or raises
                `SidecarError` with the remedy. None if the first worker does this instead.
        """
        client, said = IdentityClient(channel), ""
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                if anew is not None and self.credentials.has_expired:
                    await anew()
                    self.credentials.refresh()
                    said = ""
                elif self._renewed and self.credentials.is_old:
                    await renew_certificate(client, self.credentials)
                    said = ""
            except SidecarError as error:
                _log.error("%s", error)
            except (ControlError, OSError, ValueError) as error:
                if said != str(error):
                    said = str(error)
                    _log.warning("cannot renew the certificate yet; retrying: %s", said)

    def _accept(self, connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext) -> None:
        """Switch an incoming connection to a context with the current certificate files.

        A listener keeps its initial context, and authorities cannot be removed from a context.
        """
        self._use_newest()
        connection.context = self._accepting

    def _use_newest(self) -> None:
        """Rebuild the contexts for new streams if the certificate files have changed."""
        newest = self.credentials.newest()
        if newest is not self._used:
            self._accepting = self.credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
            self._connecting = self.credentials.socket_context(ssl.Purpose.SERVER_AUTH)
            self._used = newest
