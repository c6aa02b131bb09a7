"""One connection to Redis, which obeys the host's policy and never repeats a command."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from redis import exceptions
from redis.asyncio import Connection

from conveyor_connectors.policy import Policy
from conveyor_connectors.redis.settings import RedisSettings
from conveyor_sdk import Busy

TIMEOUT_S = 10.0
Command = Sequence[bytes | str | int]
_REMEDIES = (
    (exceptions.AuthenticationError, "check username and password"),
    (exceptions.NoPermissionError, "allow it with ACL SETUSER"),
    (exceptions.AskError, "Redis Cluster is not supported; set url to the node that has the key"),
    (exceptions.ReadOnlyError, "set url to the primary"),
    (exceptions.OutOfMemoryError, "raise maxmemory, or trim the stream"),
    (exceptions.ResponseError, "check url and stream"),
    (Exception, "check url and the TLS settings, and that Redis is running"),
)


class _Connection(Connection):
    """Connects to an IP address that the policy allows, but verifies the server's name."""

    tls: dict[str, Any]

    def _connection_arguments(self) -> dict[str, Any]:
        return {**super()._connection_arguments(), **self.tls}


class Client:
    """Connects at the first call, and again after a failure. Every failure is `Busy`."""

    def __init__(self, settings: RedisSettings, policy: Policy) -> None:
        self._settings, self._policy, self._address = settings, policy, settings.address
        self._connection: _Connection | None = None
        self._lock = asyncio.Lock()

    async def aclose(self) -> None:
        """Close the connection."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.disconnect(nowait=True)

    async def call(self, *commands: Command) -> Any:
        """Send commands together, and return the response to the last one."""
        async with self._lock:
            try:
                connection = self._connection or await self._connect()
                await connection.send_packed_command(connection.pack_commands(commands))
                return [await connection.read_response() for _ in commands][-1]
            except BaseException as error:
                await self.aclose()  # Unread responses must not reach the next call.
                if isinstance(error, exceptions.RedisError | OSError):
                    raise self.busy(error) from None
                raise

    async def transaction(self, *commands: Command) -> list[Any]:
        """Run commands atomically. The response to one that fails is an exception."""
        return list(await self.call(["MULTI"], *commands, ["EXEC"]))

    def busy(self, error: Exception) -> Busy:
        """Return the reason for waiting, with its remedy."""
        remedy = next(text for kind, text in _REMEDIES if isinstance(error, kind))
        return Busy(f"Redis at {self._address}: {str(error).rstrip('.')}; {remedy}", after=1)

    async def _connect(self) -> _Connection:
        settings, address = self._settings, self._address
        hosts = await asyncio.to_thread(self._policy.addresses, address.host, address.port)
        context = await asyncio.to_thread(settings.tls_context, required=address.scheme == "rediss")
        failures = []
        for host in hosts:
            connection = self._connection = _Connection(
                host=host,
                port=address.port,
                db=int(address.path or 0),
                username=settings.username,
                password=settings.password.get_secret_value() if settings.password else None,
                socket_timeout=TIMEOUT_S,
                socket_connect_timeout=TIMEOUT_S,
                protocol=2,
            )
            connection.tls = {"ssl": context, "server_hostname": address.host} if context else {}
            try:
                await connection.connect()  # type: ignore[no-untyped-call]
            except exceptions.AuthenticationError:
                raise
            except (exceptions.ConnectionError, exceptions.TimeoutError) as error:
                failures.append(str(error))
                await self.aclose()
            else:
                return connection
        raise exceptions.ConnectionError(" ".join(failures))
