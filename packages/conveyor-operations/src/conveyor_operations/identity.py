"""The user's identity in a secured cluster: the certificate from `conveyor login`.

The certificate is stored in the user's configuration directory. Any operation renews it once a
third of its lifetime has passed, so a user who works with the cluster regularly stays logged in.

With a certificate, connections use TLS and never fall back to plaintext, so an impostor cannot take
a router's place. The only exception is a loopback address that is not one of the cluster's routers,
such as a local test router. Without a certificate, the TLS modules are not imported.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from conveyor_config import is_loopback
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import ControlError
from conveyor_grpc.plain_sidecar import plain_sidecar_channel
from conveyor_operations.errors import (
    RejectedError,
)

if TYPE_CHECKING:
    from conveyor_grpc.identity.call_security import CallSecurity
    from conveyor_grpc.identity.credentials import Credentials

VARIABLE = "CONVEYOR_IDENTITY"

_log = logging.getLogger(__name__)


def directory() -> Path:
    """Return the directory for the user's certificate. It may not exist."""
    if given := os.environ.get(VARIABLE):
        return Path(given).expanduser()
    base = os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    return Path(base).expanduser() / "conveyor" / "identity"


@dataclass(frozen=True, slots=True)
class Login:
    """A user's credentials, and the addresses of the cluster's routers."""

    credentials: Credentials
    routers: tuple[str, ...]


@functools.cache
def login() -> Login | None:
    """Load the user's identity, or return None if the user is not logged in.

    Raises:
        RejectedError: The certificate exists but cannot be used.
    """
    place = directory()
    if not (place / "certificate.pem").is_file():
        return None
    from conveyor_grpc.core_dumps import forbid_core_dumps  # noqa: PLC0415
    from conveyor_grpc.identity.credentials import Credentials, IdentityError  # noqa: PLC0415
    from conveyor_grpc.identity.files import Cluster, IdentityFiles  # noqa: PLC0415

    forbid_core_dumps()
    try:
        cluster = Cluster.read(place)
        credentials = Credentials(IdentityFiles.within(place), cluster.trust_domain)
    except (IdentityError, OSError, ValueError) as error:
        raise RejectedError(
            f"cannot use your certificate: {error}",
            f"get a new one with `conveyor login`, or delete it from {place} with `conveyor "
            "logout`",
        ) from error
    return Login(credentials, cluster.routers)


async def stay_logged_in(channel: LeaderChannel) -> None:
    """Renew the certificate if it is due. A failure is logged and does not fail the operation."""
    known = login()
    if known is None or not known.credentials.is_old:
        return
    from conveyor_grpc.clients.identity import IdentityClient, renew_certificate  # noqa: PLC0415

    try:
        await renew_certificate(IdentityClient(channel), known.credentials)
    except (ControlError, OSError, ValueError) as error:
        _log.info("the certificate was not renewed: %s", error)


def to_routers(endpoints: Sequence[str]) -> CallSecurity | None:
    """Return the TLS settings for these routers, or None for plaintext."""
    known = login()
    if known is None or all(is_loopback(one) and one not in known.routers for one in endpoints):
        return None
    from conveyor_grpc.identity.call_security import CallSecurity  # noqa: PLC0415

    return CallSecurity.to_routers(known.credentials)


def sidecar_channel(endpoint: str) -> LeaderChannel:
    """Return a channel to a sidecar. It is plaintext only on loopback or without a certificate."""
    known = login()
    if known is None or is_loopback(endpoint):
        return plain_sidecar_channel(endpoint)
    from conveyor_grpc.identity.call_security import CallSecurity  # noqa: PLC0415

    return LeaderChannel([endpoint], security=CallSecurity.to_sidecars(known.credentials))
