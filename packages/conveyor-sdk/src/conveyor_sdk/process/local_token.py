"""The token by which a sidecar and the processes beside it know each other, if they want one.

All of them read `CONVEYOR_LOCAL_TOKEN` when they start. It travels as `authorization: Bearer TOKEN`
in the metadata of each call, and in the introduction of the stream carrier.

Rules kept: it goes to loopback and unix sockets only; no message has it; health and reflection are
open, so that probes need no token, and a port scan need not show one to find out who listens.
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
"""What anybody may call."""
ADVICE = f"give the sidecar and the processes beside it the same {VARIABLE}"
"""How every refusal ends."""

_KEY, _SCHEME = "authorization", "Bearer"
_PRINTABLE = re.compile(r"[!-~]+")

Metadata = tuple[tuple[str, str], ...]


class TokenError(SdkError):
    """The setting gives no token; the text says why, without its value."""


def read_local_token(setting: str | None) -> str:
    """Return the token of a setting: itself, or `@FILE` that has it. Without a setting it is empty.

    Raises:
        TokenError: The file cannot be read, or it is no token. An empty one is none: a secret that
            was not filled in must not open a process to everybody.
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
            f"{where} has no token: that is {LENGTH_MIN} to {LENGTH_MAX} characters of ASCII "
            "without spaces; `openssl rand -hex 32` makes one"
        )
    return token


def local_token(environ: Mapping[str, str]) -> str:
    """Return the token that an environment gives; see `read_local_token`."""
    return read_local_token(environ.get(VARIABLE))


def fits_metadata(token: str) -> bool:
    """Return whether a text can be sent as a token."""
    return _PRINTABLE.fullmatch(token) is not None


def is_beside(endpoint: str) -> bool:
    """Return whether an address is a unix socket, or a port on loopback, by its text alone."""
    host, _, port = endpoint.rpartition(":")
    if endpoint.startswith("unix:"):
        return True
    try:
        on_loopback = host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False
    return on_loopback and port.isdecimal()


def token_for(endpoint: str, token: str) -> str:
    """Return the local token if an address may be shown it, else an empty text."""
    return token if token and is_beside(endpoint) else ""


def bearer(token: str) -> Metadata:
    """Return the metadata that present a token; none for an empty one."""
    return ((_KEY, f"{_SCHEME} {token}"),) if token else ()


def presented(metadata: Iterable[tuple[str, str | bytes]] | None) -> str:
    """Return the token in the metadata of a call; empty if there is none."""
    for key, value in metadata or ():
        if key == _KEY and isinstance(value, str):
            scheme, _, token = value.partition(" ")
            if scheme.lower() == _SCHEME.lower():
                return token.strip()
    return ""


def refusal(token: str, shown: str, who: str) -> str:
    """Return why a caller is refused; empty if he is not. Its time says nothing of the token.

    Args:
        token: That of this process; empty: everybody may call.
        shown: What the caller has presented.
        who: What this process is: `service` or `sidecar`.
    """
    if not token or compare_digest(shown.encode(errors="replace"), token.encode()):
        return ""
    return f"the {who} wants a token, and the call has {'another' if shown else 'none'}; {ADVICE}"
