"""A connection to RabbitMQ with one channel, on pika's asyncio adapter."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pika
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.credentials import ExternalCredentials

from conveyor_connectors.rabbitmq.settings import BrokerSettings
from conveyor_connectors.shared.queues.connections import (
    CLOSE_TIMEOUT_S,
    HEARTBEAT_S,
    TIMEOUT_S,
    Connection,
)
from conveyor_connectors.stage import Stage

# pika logs several stack traces for each failure, which the stage already reports.
logging.getLogger("pika").setLevel(logging.CRITICAL)

_REMEDIES = {
    "Login was refused": "check username and password",
    "ACCESS_REFUSED": "grant the user access with `rabbitmqctl set_permissions`",
    "NOT_ALLOWED": "check the virtual host in url, and the user's permissions for it",
    "NOT_FOUND": "create it, or correct its name",
    "acknowledgement": "the messages are redelivered; raise consumer_timeout or lower prefetch",
    "EXTERNAL": "the broker lacks this login mechanism; enable rabbitmq_auth_mechanism_ssl",
    "SSL": "check ca, certificate, and the scheme and port of url",
}


def _explained(error: BaseException) -> str:
    """Return the innermost cause of one of pika's errors, with a remedy."""
    nested = [error.__cause__, getattr(error, "exception", None), *error.args]
    for cause in (*nested, *getattr(error, "exceptions", ())):
        if isinstance(cause, BaseException):
            return _explained(cause)
    text = getattr(error, "reply_text", "") or str(error) or repr(error)
    remedies = (remedy for sign, remedy in _REMEDIES.items() if sign in text)
    return f"{text.rstrip('.')}; {next(remedies, 'check url, and that the broker is running')}"


class RabbitConnection(Connection):
    """Fails as soon as the broker closes the connection or the channel."""

    def __init__(self, settings: BrokerSettings, stage: Stage) -> None:
        super().__init__(f"RabbitMQ at {settings.address}")
        self._login, self._stage = settings, stage
        self._connection: Any = None
        self._channel: Any = None
        self._closed = asyncio.Event()

    async def _open(self) -> None:
        self._connection = AsyncioConnection(
            await asyncio.to_thread(self._parameters),
            on_open_callback=lambda _: self.changed.set(),
            on_open_error_callback=self._on_closed,
            on_close_callback=self._on_closed,
        )
        await self.until(lambda: self._connection.is_open)
        self._channel = self._connection.channel(on_open_callback=lambda _: self.changed.set())
        self._channel.add_on_close_callback(lambda _, error: self.fail(_explained(error)))
        await self.until(lambda: self._channel.is_open)

    async def _close(self) -> None:
        if self._connection is None or self._connection.is_closed:
            return
        if not self._connection.is_closing:
            self._connection.close()
        with suppress(TimeoutError):  # Missed heartbeats end the connection to a silent broker.
            await asyncio.wait_for(self._closed.wait(), CLOSE_TIMEOUT_S)

    async def _call(self, method: Callable[..., object], *arguments: Any, **options: Any) -> Any:
        """Call a method of the channel, and return the broker's response."""
        responses: list[Any] = []

        def respond(frame: Any) -> None:
            responses.append(frame.method)
            self.changed.set()

        if not self.failure:
            method(*arguments, **options, callback=respond)
        await self.until(lambda: responses)
        return responses[0]

    def _on_closed(self, _: object, error: BaseException) -> None:
        self.fail(_explained(error))
        self._closed.set()

    def _parameters(self) -> pika.ConnectionParameters:
        login, stage, address = self._login, self._stage, self._login.address
        stage.policy.addresses(address.host, address.port)
        context = login.tls_context(required=address.scheme == "amqps")
        return pika.ConnectionParameters(
            address.host,
            address.port,
            address.path or "/",
            ExternalCredentials()
            if login.username is None or login.password is None
            else pika.PlainCredentials(login.username, login.password.get_secret_value()),
            ssl_options=None if context is None else pika.SSLOptions(context, address.host),
            heartbeat=HEARTBEAT_S,
            socket_timeout=TIMEOUT_S / 3,
            stack_timeout=2 * TIMEOUT_S,
            client_properties={"connection_name": f"conveyor {stage.pipeline} {stage.id}"},
        )
