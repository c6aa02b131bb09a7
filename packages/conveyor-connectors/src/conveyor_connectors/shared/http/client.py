"""An HTTP client that obeys the host's policy and `Retry-After`, and authenticates.

The policy checks every address that a name resolves to, and aiohttp connects to exactly those, so a
second DNS response cannot redirect a request. Redirects are followed here for the same reason.
"""

from __future__ import annotations

import asyncio
import base64
import socket
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from urllib.parse import quote_plus, urlencode

import aiohttp
import msgspec
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.http.settings import ClientSettings, OAuth2, is_header_value
from conveyor_sdk import Busy
from conveyor_sdk.process.redaction import redacted

RESPONSE_BYTES_MAX = 64 << 20
RETRY_AFTER_MAX_S = 24 * 3600
REDIRECTS_MAX = 5
TOKEN_MARGIN_S = 30
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_EXCERPT_CHARACTERS, _REDACTED_BYTES = 200, 64 << 10


@dataclass(frozen=True, slots=True)
class Response:
    """A complete response.

    Attributes:
        url: The URL that responded, after any redirects.
        status: The status code.
        body: The decompressed body.
        location: The `Location` header, or an empty string.
        next_link: The target of the `Link` header with `rel="next"`, if any.
        retry_after: The seconds in the `Retry-After` header, if any.
    """

    url: URL
    status: int
    body: bytes
    location: str
    next_link: URL | None
    retry_after: float | None

    @property
    def summary(self) -> str:
        """The status and the start of the body, for a message."""
        start = redacted(self.body[:_REDACTED_BYTES].decode(errors="replace"))
        excerpt = " ".join(start[:_EXCERPT_CHARACTERS].split())
        return f"{shown(self.url)} responded with {self.status}{': ' if excerpt else ''}{excerpt}"


def shown(url: URL) -> str:
    """Return a URL for a message, without its query, which may contain a key."""
    whole = redacted(str(url.with_user(None).with_fragment(None)))  # The URL may be one secret.
    return whole.partition("?")[0]


class _PolicyResolver(AbstractResolver):
    def __init__(self, policy: Policy) -> None:
        self._policy = policy

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=0,
                flags=socket.AI_NUMERICHOST,
            )
            for address in await asyncio.to_thread(self._policy.addresses, host, port)
        ]

    async def close(self) -> None:
        pass


class Client:
    """Sends requests for one stage. Use it on one event loop, and close it.

    Args:
        url: The configured URL. Only its origin receives the headers and credentials.
        settings: The headers, credentials and timeout.
        policy: The addresses that may be used.
    """

    def __init__(self, url: str, settings: ClientSettings, policy: Policy) -> None:
        self.url = URL(url)
        self._settings, self._policy = settings, policy
        self._session: aiohttp.ClientSession | None = None
        self._token, self._token_expiry = "", 0.0
        self._token_lock = asyncio.Lock()
        self._paused_until, self._pause_reason = 0.0, ""

    async def aclose(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def request(
        self,
        method: str,
        url: URL,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send a request. Only a GET request follows redirects.

        Raises:
            Busy: The server is unreachable or not allowed, or has asked for a pause.
        """
        if (left_s := self._paused_until - time.monotonic()) > 0:
            raise Busy(self._pause_reason, after=left_s, pause=True)
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._authenticated(method, url, body, headers or {})
            if response.status >= 400 and response.retry_after:
                self._paused_until = time.monotonic() + response.retry_after
                self._pause_reason = response.summary
            if method != "GET" or response.status not in _REDIRECTS or not response.location:
                return response
            url = joined(response.url, response.location)
        raise Busy(f"{shown(self.url)} redirects more than {REDIRECTS_MAX} times; check the URL")

    async def _authenticated(
        self, method: str, url: URL, body: bytes | None, headers: Mapping[str, str]
    ) -> Response:
        if (url.scheme, url.host, url.port) != (self.url.scheme, self.url.host, self.url.port):
            return await self._send(method, url, body, headers)
        had_token = bool(self._token)
        sent = {**headers, **self._settings.headers, **await self._credentials()}
        response = await self._send(method, url, body, sent)
        if response.status == 401 and self._token:
            self._token = ""  # The server may have revoked it before its expiry.
            if had_token:
                return await self._send(method, url, body, sent | await self._credentials())
        return response

    async def _credentials(self) -> dict[str, str]:
        auth = self._settings.auth
        if auth is None:
            return {}
        if auth.oauth2 is not None:
            value = f"Bearer {await self._access_token(auth.oauth2)}"
        elif auth.token is not None:
            value = ("" if auth.header else "Bearer ") + auth.token.get_secret_value().strip()
        else:
            assert auth.username is not None and auth.password is not None
            value = _basic(auth.username, auth.password.get_secret_value())
        if not is_header_value(value):
            raise Busy("the token contains a line break or control character; correct the secret")
        return {auth.header or "Authorization": value}

    async def _access_token(self, flow: OAuth2) -> str:
        async with self._token_lock:
            if self._token and time.monotonic() < self._token_expiry:
                return self._token
            form = {"grant_type": "client_credentials"} | (
                {"scope": flow.scope} if flow.scope else {}
            )
            secret = quote_plus(flow.client_secret.get_secret_value())
            headers = {
                "Authorization": _basic(quote_plus(flow.client_id), secret),
                "Content-Type": "application/x-www-form-urlencoded",
            }
            url = URL(flow.token_url)
            response = await self._send("POST", url, urlencode(form).encode(), headers)
            try:
                issued = msgspec.json.decode(response.body, type=_Token, strict=False)
            except msgspec.DecodeError:
                raise Busy(
                    f"{shown(url)} issued no access token (status {response.status}); check "
                    "clientId, clientSecret and scope",
                    after=response.retry_after,
                ) from None
            self._token = issued.access_token
            self._token_expiry = time.monotonic() + issued.expires_in - TOKEN_MARGIN_S
            return self._token

    async def _send(
        self, method: str, url: URL, body: bytes | None, headers: Mapping[str, str]
    ) -> Response:
        if url.scheme not in ("http", "https") or url.raw_host is None or url.port is None:
            raise Busy(f"{shown(self.url)} refers to a URL that is not HTTP; check the server")
        self._policy.check_connect(url.raw_host, url.port)  # IP addresses bypass the resolver.
        try:
            async with self._opened().request(
                method, url.with_user(None), data=body, headers=headers, allow_redirects=False
            ) as response:
                link = response.links.get("next")
                return Response(
                    url,
                    response.status,
                    await _body(response),
                    response.headers.get("Location", ""),
                    None if link is None else URL(link["url"]),
                    _retry_after(response.headers.get("Retry-After", "")),
                )
        except TimeoutError:
            raise Busy(f"{shown(url)} did not respond within requestTimeout") from None
        except (aiohttp.ClientError, ValueError) as error:
            cause = error.message if isinstance(error, aiohttp.ClientResponseError) else error
            raise Busy(f"the request to {shown(url)} failed: {cause}") from None

    def _opened(self) -> aiohttp.ClientSession:
        if self._session is None:
            try:
                trust = ssl.create_default_context(cadata=self._settings.ca)
            except ssl.SSLError:
                raise Busy("ca does not contain a certificate in PEM format") from None
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(resolver=_PolicyResolver(self._policy), ssl=trust),
                timeout=aiohttp.ClientTimeout(self._settings.request_timeout_ms / 1000),
                cookie_jar=aiohttp.DummyCookieJar(),
            )
        return self._session


class _Token(msgspec.Struct):
    access_token: str
    expires_in: float = 3600


def joined(base: URL, reference: str) -> URL:
    """Resolve a link. It is already percent-encoded, and a signature may depend on its exact form.

    Raises:
        Busy: The link is not a URL.
    """
    try:
        return base.join(URL(reference, encoded=reference.isascii() and " " not in reference))
    except ValueError:
        raise Busy(f"{shown(base)} returned a link that is not a valid URL") from None


def _basic(username: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{username}:{password}".encode()).decode()


async def _body(response: aiohttp.ClientResponse) -> bytes:
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > RESPONSE_BYTES_MAX:
            raise Busy(
                f"the response of {shown(response.url)} exceeds {RESPONSE_BYTES_MAX >> 20} MiB; "
                "request smaller pages"
            )
    return bytes(body)


def _retry_after(header: str) -> float | None:
    try:
        seconds = float(header)
    except ValueError:
        try:
            when = parsedate_to_datetime(header)
        except ValueError:
            return None
        seconds = (when.replace(tzinfo=when.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    return min(seconds, RETRY_AFTER_MAX_S) if seconds >= 0 else None
