"""How a sidecar and its peers prove to each other who they are, over both carriers.

Rules kept: between machines everything is TLS, and a peer must be a sidecar of the same namespace.
On loopback everything is in the clear, as it is with the services there. The certificate is renewed
after a third of its life, by any router; while none answers it is good for the rest. Connections
that stand go on for as long as the certificate is good that opened them; new ones use the new one.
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
"""After that moment a certificate has surely expired, by whatever clock."""

_log = logging.getLogger(__name__)


class PeerSecurity:
    """The certificate of a sidecar, as its connections need it.

    Args:
        credentials: Of the sidecar.
        renewed: The routers renew it; else whoever writes its files does.
    """

    def __init__(self, credentials: Credentials, *, renewed: bool = True) -> None:
        self.credentials = credentials
        self._renewed = renewed
        self.routers = CallSecurity.to_routers(credentials)
        """What calls to routers need."""
        self._peers = CallSecurity.to_sidecars(credentials, credentials.principal.namespace)
        self._used = credentials.newest()
        self._accepting = credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
        self._connecting = credentials.socket_context(ssl.Purpose.SERVER_AUTH)
        self.listening = credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
        """What a listener for streams presents and demands; it follows every renewal."""
        self.listening.sni_callback = self._accept
        self.on_network = False
        """Whether peers come from other machines: then an address on loopback is none of a peer."""

    def calls(self, endpoint: str) -> CallSecurity | None:
        """Return what calls to a peer need; None: they are in the clear."""
        return None if self._is_beside(endpoint) else self._peers

    def streams(self, endpoint: str) -> tuple[ssl.SSLContext, str] | None:
        """Return what a stream to a peer needs, and the name that it must prove; None: nothing."""
        if self._is_beside(endpoint):
            return None
        self._use_newest()
        return self._connecting, self._peers.server_name

    def _is_beside(self, endpoint: str) -> bool:
        return is_loopback(endpoint) and not self.on_network

    def admit(self, stream: MessageStream) -> None:
        """Let a peer's stream in; it ends when his certificate expires, is revoked, or is one of an
        authority that is not believed any more.

        Raises:
            StreamRefused: He is no sidecar of this namespace, or not any more.
        """
        credentials = self.credentials
        try:
            peer = credentials.proved(stream.peer_chain)
        except ValueError as error:
            raise StreamRefused(str(error)) from None
        own, other = credentials.principal, peer.principal
        if (other.role, other.namespace) != (own.role, own.namespace):
            raise StreamRefused(f"{other} is no peer of {own}")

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
        """Renew the certificate in time, for as long as the sidecar lives.

        Args:
            channel: To the routers.
            anew: Gets a certificate as at the start, when this one has expired, or raises
                `SidecarError` with the remedy. None: another process does that for this one.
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
                    _log.warning("the certificate is not renewed yet, and is tried again: %s", said)

    def _accept(self, connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext) -> None:
        """Secure a peer's connection as the files want it now: a listener keeps its first context,
        and a context forgets no authority.
        """
        self._use_newest()
        connection.context = self._accepting

    def _use_newest(self) -> None:
        """Have new streams use the certificate that the files have, whoever has renewed it."""
        newest = self.credentials.newest()
        if newest is not self._used:
            self._accepting = self.credentials.socket_context(ssl.Purpose.CLIENT_AUTH)
            self._connecting = self.credentials.socket_context(ssl.Purpose.SERVER_AUTH)
            self._used = newest
