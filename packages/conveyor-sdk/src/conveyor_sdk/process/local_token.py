"""The optional token with which a sidecar and its local processes authenticate.

Each process reads `CONVEYOR_LOCAL_TOKEN` at start-up. The token is sent as `authorization: Bearer
TOKEN` in the metadata of each call, and in the introduction of the stream transport.

Invariants: the token is sent only to loopback addresses and Unix sockets, and never appears in an
error or log message. Health and reflection are open, so probes and port scans need no token.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from secrets import compare_digest

from conveyor_sdk.errors import SdkError

VARIABLE = "CONVEYOR_LOCAL_TOKEN"
LENGTH_MIN, LENGTH_MAX = 16, 4_096
OPEN_METHODS = frozenset(
    {
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/List",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    }
)
"""The methods that need no token."""
ADVICE = f"give the sidecar and the processes beside it the same {VARIABLE}"
"""The last part of every rejection message."""

_KEY, _SCHEME = "authorization", "Bearer"
_PRINTABLE = re.compile(r"[!-~]+")

Metadata = tuple[tuple[str, str], ...]


class TokenError(SdkError):
    """The token setting is invalid. The message never contains its value."""


def read_local_token(setting: str | None) -> str:
    """Return the token from a setting, which is either the token or `@FILE`.

    If `setting` is None, the token is empty.

    Raises:
        TokenError: The file cannot be read, or the token is invalid. An empty token is invalid, so
            that an unfilled secret cannot disable authentication.
    """
    if setting is None:
        return ""
    token, where = setting, VARIABLE
    if setting.startswith("@"):
        where = f"the file that {VARIABLE} names"
        try:
            with Path(setting[1:]).open(encoding="utf-8-sig", errors="replace") as file:
                token = file.read(2 * LENGTH_MAX)
        except OSError as error:
            raise TokenError(f"{where} cannot be read: {error.strerror}") from None
    token = token.strip()
    if not (LENGTH_MIN <= len(token) <= LENGTH_MAX and fits_metadata(token)):
        raise TokenError(
            f"{where} does not contain a valid token; use {LENGTH_MIN} to {LENGTH_MAX} ASCII "
            "characters without spaces, for example from `openssl rand -hex 32`"
        )
    return token


def local_token(environ: Mapping[str, str]) -> str:
    """Return the token that an environment configures; see `read_local_token`."""
    return read_local_token(environ.get(VARIABLE))


def fits_metadata(token: str) -> bool:
    """Return whether a string is valid as a token in gRPC metadata."""
    return _PRINTABLE.fullmatch(token) is not None


def is_beside(endpoint: str) -> bool:
    """Return whether an address is a Unix socket or on loopback, without resolving it."""
    host, _, port = endpoint.rpartition(":")
    if endpoint.startswith("unix:"):
        return True
    try:
        on_loopback = host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False
    return on_loopback and port.isdecimal()


def token_for(endpoint: str, token: str) -> str:
    """Return the token if `endpoint` is local, or else an empty string."""
    return token if token and is_beside(endpoint) else ""


def bearer(token: str) -> Metadata:
    """Return the metadata that presents a token, which is empty for an empty token."""
    return ((_KEY, f"{_SCHEME} {token}"),) if token else ()


def presented(metadata: Iterable[tuple[str, str | bytes]] | None) -> str:
    """Return the token in a call's metadata, or an empty string."""
    for key, value in metadata or ():
        if key == _KEY and isinstance(value, str):
            scheme, _, token = value.partition(" ")
            if scheme.lower() == _SCHEME.lower():
                return token.strip()
    return ""


def refusal(token: str, shown: str, who: str) -> str:
    """Return why a caller is rejected, or an empty string. The comparison is constant-time.

    Args:
        token: This process's token. If empty, every caller is accepted.
        shown: The token that the caller presented.
        who: The kind of this process: `service` or `sidecar`.
    """
    if not token or compare_digest(shown.encode(errors="replace"), token.encode()):
        return ""
    return (
        f"the {who} requires a token, and the call has {'a different one' if shown else 'none'}; "
        f"{ADVICE}"
    )
