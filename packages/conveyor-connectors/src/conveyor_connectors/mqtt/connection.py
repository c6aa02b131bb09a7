"""A connection to an MQTT broker. The event loop drives paho, which thus never reconnects."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from paho.mqtt.client import Client, MQTTv5, MQTTv311
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.subscribeoptions import SubscribeOptions

from conveyor_connectors.connector import Finding
from conveyor_connectors.mqtt.settings import BrokerSettings, unshared
from conveyor_connectors.shared.queues.connections import CLOSE_TIMEOUT_S, HEARTBEAT_S, Connection
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy

_PACKETS_AT_ONCE = 500


class _TlsSocket(ssl.SSLSocket):
    """Closes itself after a failed handshake, which paho omits."""

    def do_handshake(self, *arguments: Any, **options: Any) -> None:
        try:
            super().do_handshake(*arguments, **options)
        except OSError:
            self.close()
            raise


class MqttConnection(Connection):
    """A connection with a session that ends with it, unless a subclass asks for another.

    Args:
        settings: The broker and the login.
        stage: The stage.
        client_id: If empty, a random one.
    """

    _is_persistent = False

    def __init__(self, settings: BrokerSettings, stage: Stage, client_id: str = "") -> None:
        super().__init__(f"MQTT broker {settings.address}")
        self._login, self._stage = settings, stage
        self._is_v5 = settings.protocol == "5"
        self._client_id = client_id or f"conveyor{secrets.token_hex(7)}"
        self._client: Any = None
        self._socket: Any = None
        self._limits: Any = None
        self._has_session: bool | None = None
        self._granted: Sequence[Any] = ()
        self._packets = 0

    async def findings(self, topics: Sequence[str] = ()) -> list[Finding]:
        """Check the login and the subscriptions. Joining a shared one would take its messages."""
        await self.open()
        try:
            found = [Finding("login", "ok", f"{self.broker} accepts the login")]
            if private := [topic for topic in topics if topic == unshared(topic)]:
                await self._subscribe(private, retained=False)
                found.append(Finding("topics", "ok", f"QoS 1 is granted for {', '.join(private)}"))
            return found
        finally:
            await self.close()

    def _connect_properties(self) -> Any:
        return None

    def _on_message(self, _: object, __: object, message: Any) -> None:
        self._packets += 1

    def _is_full(self) -> bool:
        """Return whether reading must pause until the next `_flush`."""
        return False

    async def _open(self) -> None:
        client = self._client = await asyncio.to_thread(self._connected_client)
        self._loop, self._socket = asyncio.get_running_loop(), client.socket()
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.on_connect, client.on_disconnect = self._on_connect, self._on_disconnect
        client.on_subscribe, client.on_message = self._on_subscribe, self._on_message
        client.on_socket_close = self._forget_socket
        self._keep_alive()
        await self.until(lambda: self._has_session is not None)

    async def _close(self) -> None:
        if (own := self._socket) is None:
            return
        # Closing a socket with unread data resets it, and the broker could miss acknowledgements.
        with socket.socket(fileno=os.dup(own.fileno())) as copy, own, suppress(OSError):
            copy.setblocking(False)
            self._forget_socket()
            self._client.disconnect()
            copy.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while await self._loop.sock_recv(copy, 1 << 16):
                    pass

    async def _subscribe(self, topics: Sequence[str], *, retained: bool) -> None:
        handling = (
            SubscribeOptions.RETAIN_SEND_IF_NEW_SUB
            if retained
            else SubscribeOptions.RETAIN_DO_NOT_SEND
        )
        options = SubscribeOptions(qos=1, retainHandling=handling) if self._is_v5 else 1
        self._client.subscribe([(topic, options) for topic in topics])
        self._flush()
        await self.until(lambda: self._granted)
        for topic, code in zip(topics, self._granted, strict=True):
            if code.value != 1:
                raise Busy(
                    f"{self.broker} does not grant QoS 1 for {topic}: {code}; check the user's ACL "
                    "and the broker's maximum QoS"
                )

    def _connected_client(self) -> Client:
        login, address, is_clean = self._login, self._login.address, not self._is_persistent
        self._stage.policy.addresses(address.host, address.port)
        client = Client(
            CallbackAPIVersion.VERSION2,
            self._client_id,
            clean_session=None if self._is_v5 else is_clean,
            protocol=MQTTv5 if self._is_v5 else MQTTv311,
            reconnect_on_failure=False,
            manual_ack=True,
        )
        client.max_inflight_messages = 0  # The publisher follows the broker's limit instead.
        password = None if login.password is None else login.password.get_secret_value()
        client.username_pw_set(login.username, password)
        if context := login.tls_context(required=address.scheme == "mqtts"):
            context.sslsocket_class = _TlsSocket
            client.tls_set_context(context)
        session = {"clean_start": is_clean, "properties": self._connect_properties()}
        try:
            client.connect(
                address.host, address.port, HEARTBEAT_S, **session if self._is_v5 else {}
            )
            if client.socket() is None:
                raise ConnectionError("the connection was closed")
        except OSError as error:
            keys = "url, ca and certificate" if context else "url"
            raise Busy(
                f"cannot connect to {self.broker}: {error}; check {keys}, and that it is running"
            ) from None
        return client

    def _flush(self) -> None:
        """Write what paho has queued, and resume reading."""
        if self._socket is not None:
            self._client.loop_write()
        if self._socket is None:
            return
        if self._client.want_write():
            self._loop.add_writer(self._socket.fileno(), self._flush)
        else:
            self._loop.remove_writer(self._socket.fileno())
        self._loop.add_reader(self._socket.fileno(), self._read)
        self._read_decrypted()

    def _read(self) -> None:
        for _ in range(_PACKETS_AT_ONCE):
            if self._socket is None:
                return
            if self.failure or self._is_full():
                self._loop.remove_reader(self._socket.fileno())
                return
            before = self._packets
            try:
                self._client.loop_read()
            except Exception as error:  # paho's parser raises many kinds.
                self.fail(f"cannot parse a packet: {error!r}; check url and protocol")
            if self._packets == before:
                break
        self._read_decrypted()

    def _read_decrypted(self) -> None:
        """Data that TLS has already decrypted does not make the socket readable."""
        if isinstance(self._socket, ssl.SSLSocket) and self._socket.pending():
            self._loop.call_soon(self._read)

    def _keep_alive(self) -> None:
        if self._socket is not None:
            self._client.loop_misc()
            self._flush()
            self._loop.call_later(1, self._keep_alive)

    def _forget_socket(self, *_: object) -> None:
        if self._socket is not None:
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())
            self._socket = None

    def _on_connect(self, _: object, __: object, flags: Any, code: Any, properties: Any) -> None:
        if code.is_failure:
            keys = "protocol" if "protocol" in str(code) else "username, password and clientId"
            self.fail(f"the connection is rejected: {code}; check {keys}")
        else:
            self._has_session, self._limits = bool(flags.session_present), properties
            self.changed.set()

    def _on_subscribe(self, _: object, __: object, ___: int, codes: Any, *rest: object) -> None:
        self._granted = codes
        self.changed.set()

    def _on_disconnect(self, _: object, __: object, flags: Any, code: Any, *rest: object) -> None:
        cause = f" ({code})" if flags.is_disconnect_packet_from_server else ""
        remedy = (
            "the scheme and port of url, certificate and protocol"
            if self._has_session is None
            else f"the broker's log, and that no other client has the ID {self._client_id}"
        )
        self.fail(f"the connection was closed{cause}; check {remedy}")
