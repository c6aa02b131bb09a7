"""The settings of an HTTP client."""

from __future__ import annotations

import re
from typing import Annotated, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import DurationMs, Mark, Secret
from conveyor_registry.model.units import Within

_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_CREDENTIAL_HEADERS = ("authorization", "proxy-authorization", "cookie")


def is_header_value(text: str) -> bool:
    """Return whether a string can be sent as the value of one header."""
    return _CONTROL.search(text) is None


def _check_url(url: str) -> str:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
        raise ValueError("expected a URL that starts with http:// or https://")
    if parts.username is not None:
        raise ValueError("put the user name and password under auth, not in the URL")
    return url


def _check_header_name(name: str) -> str:
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid header name")
    return name


def _check_header_value(value: str) -> str:
    if not is_header_value(value):
        raise ValueError("a header value cannot contain line breaks or control characters")
    return value


Url = Annotated[str, AfterValidator(_check_url)]
HeaderName = Annotated[str, AfterValidator(_check_header_name)]
HeaderValue = Annotated[str, AfterValidator(_check_header_value)]


class OAuth2(Settings):
    """The OAuth 2.0 client credentials flow."""

    token_url: Annotated[Url, Mark.ADDRESS]
    """The URL that issues access tokens."""
    client_id: str
    """The client's ID."""
    client_secret: Secret
    """The client's secret."""
    scope: str | None = None
    """The scopes to request, separated by spaces."""


class Auth(Settings):
    """Credentials. They are sent only to the origin of `url`."""

    token: Secret | None = None
    """A bearer token, or with `header` an API key."""
    header: HeaderName | None = None
    """The header that carries `token` unchanged, such as `X-API-Key`."""
    username: str | None = None
    """The user name for basic authentication."""
    password: Secret | None = None
    """The password for basic authentication."""
    oauth2: OAuth2 | None = None
    """Obtains and renews access tokens."""

    @model_validator(mode="after")
    def _check_one(self) -> Self:
        if [self.token, self.username, self.oauth2].count(None) != 2:
            raise ValueError("give exactly one of token, username and oauth2")
        if self.header is not None and self.token is None:
            raise ValueError("header needs token")
        if (self.username is None) != (self.password is None):
            raise ValueError("give username and password together")
        return self


class ClientSettings(Settings):
    """How to send requests."""

    headers: dict[HeaderName, HeaderValue] = Field(default_factory=dict)
    """Headers to send with every request to the origin of `url`."""
    auth: Auth | None = None
    """Credentials for the server."""
    request_timeout_ms: Annotated[DurationMs, Within("100ms", "10m"), Mark.ADVANCED] = 20_000
    """The time limit for one request."""
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """Certificates in PEM format to trust instead of the system's, such as `${file:api/ca.pem}`."""

    @model_validator(mode="after")
    def _check_headers(self) -> Self:
        for name in self.headers:
            if name.lower() in _CREDENTIAL_HEADERS:
                raise ValueError(f"give the header {name} as auth: {{header: {name}, token: ...}}")
        return self
