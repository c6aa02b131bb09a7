"""One connection to NATS. It never reconnects, so an outage cannot hide a lost message."""

from __future__ import annotations

import asyncio
import base64
import importlib
import itertools
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from nats import errors
from nats.aio.client import Client

from conveyor_connectors.nats.messages import Message
from conveyor_connectors.nats.settings import NatsSettings
from conveyor_connectors.policy import Forbidden, Policy
from conveyor_connectors.shared.queues.settings import Address
from conveyor_sdk import Busy

TIMEOUT_S, CLOSE_S = 10, 2
NO_RESPONDERS = "503"


class Response(NamedTuple):
    """A response. `status` is empty, or like `408 Request Timeout`."""

    status: str
    payload: bytes


class NotFound(Busy):
    """The stream or consumer does not exist."""


class _Client(Client):
    """Passes messages on unparsed.

    The server accepts any bytes as a subject or a header block. On some of them the library's
    reader would stop without an error, and it keeps only one value of a repeated header.
    """

    receive: Callable[[Message], None]

    async def _process_msg(
        self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes
    ) -> None:
        self.receive((bytes(subject), reply, data, headers or b""))


class Session:
    """A connection with one inbox. Every failure is `Busy`.

    Attributes:
        deliveries: The stream messages that have arrived. The reader removes them.
        responses: By the reply subject of each open request, its response so far.
    """

    def __init__(self, address: Address) -> None:
        self.deliveries: list[Message] = []
        self.responses: dict[str, Response | None] = {}
        self._address, self._client = address, _Client()
        self._client.receive = self._receive
        self._inbox, self._numbers = self._client.new_inbox(), itertools.count()
        self._changed = asyncio.Event()
        self._error: Exception | None = None

    @classmethod
    async def open(cls, settings: NatsSettings, policy: Policy) -> Session:
        """Connect to the first server that responds."""
        is_tls = settings.addresses[0].scheme == "tls"
        tls = await asyncio.to_thread(settings.tls_context, required=is_tls)
        options, reasons = {"tls": tls, **_login(settings)}, []
        for address in settings.addresses:
            try:
                hosts = await asyncio.to_thread(policy.addresses, address.host, address.port)
            except Forbidden:
                raise
            except Busy as error:
                reasons.append(error.reason)
                continue
            for host in hosts:
                try:
                    return await cls(address)._connect(host, options)
                except Busy as error:
                    reasons.append(error.reason)
        raise Busy(". ".join(dict.fromkeys(reasons)), after=1)

    @property
    def max_payload(self) -> int:
        """The server's size limit for a message with its headers."""
        return self._client.max_payload

    async def aclose(self) -> None:
        """Send what is buffered, and close the connection."""
        try:
            # The library fails in several ways if it has never connected, or cannot flush.
            with suppress(Exception):
                async with asyncio.timeout(CLOSE_S):
                    if self._client.is_connected:
                        await self._client.flush()
        finally:
            with suppress(Exception):
                async with asyncio.timeout(CLOSE_S):
                    await self._client.close()

    async def publish(
        self,
        subject: str,
        payload: bytes = b"",
        reply: str = "",
        headers: dict[str, str] | None = None,
    ) -> None:
        """Queue a message for sending."""
        try:
            await self._client.publish(subject, payload, reply, headers)
        except (errors.Error, OSError) as error:
            raise self._busy(error) from None

    @contextmanager
    def replies(self, count: int) -> Iterator[list[str]]:
        """Yield new reply subjects, which are keys of `responses` inside the block."""
        subjects = [f"{self._inbox}.{next(self._numbers)}" for _ in range(count)]
        self.responses.update(dict.fromkeys(subjects))
        try:
            yield subjects
        finally:
            for subject in subjects:
                del self.responses[subject]

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition on `deliveries` and `responses`."""
        while not condition():
            if self._error is not None:
                raise self._busy(self._error)
            self._changed.clear()
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await self._changed.wait()
            except TimeoutError as error:
                raise self._busy(error) from None

    async def response(self, reply: str) -> Response:
        """Wait for the response to a request."""
        while (found := self.responses[reply]) is None:
            await self.until(lambda: self.responses[reply])
        return found

    async def api(self, subject: str, /, **request: object) -> Any:
        """Call JetStream's API, such as `STREAM.INFO.ORDERS`."""
        with self.replies(1) as (reply,):
            body = json.dumps(request).encode() if request else b""
            await self.publish(f"$JS.API.{subject}", body, reply)
            status, payload = await self.response(reply)
        if status:
            reason = "JetStream is unavailable; enable it for the server and the account"
            raise Busy(f"NATS at {self._address}: {reason}", after=1)
        result = json.loads(payload)
        if error := result.get("error"):
            kind = NotFound if error["code"] == 404 else Busy
            raise kind(f"NATS rejected {subject}: {error.get('description')}", after=1)
        return result

    async def _connect(self, host: str, options: dict[str, Any]) -> Session:
        try:
            await self._client.connect(
                f"nats://{self._address._replace(host=host)}",
                name="conveyor",
                tls_hostname=self._address.host,
                allow_reconnect=False,
                max_reconnect_attempts=1,  # It also applies to the first connection; 0 is endless.
                reconnect_time_wait=0,
                connect_timeout=TIMEOUT_S // 2,
                pending_size=0,  # `publish` never waits. Its callers bound what is in flight.
                error_cb=self._fail,
                closed_cb=self._fail,
                **options,
            )
            await self._client.subscribe(f"{self._inbox}.*")
        except BaseException as error:
            await self.aclose()
            if isinstance(error, errors.Error | OSError):
                raise self._busy(error) from None
            raise
        self._error = None
        return self

    def _receive(self, message: Message) -> None:
        subject, reply, payload, headers = message
        if reply.startswith(b"$JS.ACK."):
            self.deliveries.append(message)
        elif (name := subject.decode(errors="replace")) in self.responses:
            status = headers.partition(b"\r\n")[0].partition(b" ")[2].decode(errors="replace")
            self.responses[name] = self.responses[name] or Response(status, payload)
        self._changed.set()

    async def _fail(self, error: Exception | None = None) -> None:
        cause = error or self._client.last_error or errors.ConnectionClosedError()
        self._error = self._error or cause
        self._changed.set()

    def _busy(self, error: Exception) -> Busy:
        error = self._error or error
        cause = "no response" if isinstance(error, TimeoutError) else str(error) or repr(error)
        remedy = "check url and the TLS settings, and that NATS is running"
        if "permissions violation" in cause.lower():
            remedy = "allow that subject for the user"
        elif "authorization" in cause.lower():
            remedy = "check username and password, token or credentials"
        return Busy(f"NATS at {self._address}: {cause.removeprefix('nats: ')}; {remedy}", after=1)


def _login(settings: NatsSettings) -> dict[str, Any]:
    if settings.password is not None:
        return {"user": settings.username, "password": settings.password.get_secret_value()}
    if settings.token is not None:
        return {"token": settings.token.get_secret_value()}
    if settings.credentials is None:
        return {}
    try:
        nkeys = importlib.import_module("nkeys")  # It has no wheel, so the extra omits it.
    except ImportError:
        raise Busy(
            "credentials needs nkeys; run `pip install nkeys` on the host", after=5
        ) from None
    text = settings.credentials.get_secret_value()
    if (seed := re.search(r"^\s*(SU[A-D][A-Z2-7]{55})\s*$", text, re.MULTILINE)) is None:
        raise Busy("credentials has no NKey seed of a user; use ${file:user.creds}", after=5)
    if (jwt := re.search(r"USER JWT-+\s+(\S+)", text)) is None:
        return {"nkeys_seed_str": seed[1]}
    key = nkeys.from_seed(bytearray(seed[1].encode()))
    return {
        "user_jwt_cb": jwt[1].encode,
        "signature_cb": lambda nonce: base64.b64encode(key.sign(nonce.encode())),
    }
