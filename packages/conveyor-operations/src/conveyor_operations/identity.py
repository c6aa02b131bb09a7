"""Who the user is to a secured cluster: the certificate that `conveyor login` has got.

It lies in the user's own folder, and is renewed by any command once a third of its life is over. So
whoever works with a cluster now and then stays logged in.

Rules kept: with a certificate, commands speak TLS, and never in the clear with somebody who takes a
router's place. Only what is on loopback and not one of the cluster's routers, such as a router that
the user tries out, is spoken to in the clear. Without a certificate nothing of it is imported.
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


def folder() -> Path:
    """Return where the user's certificate is, or would be."""
    if given := os.environ.get(VARIABLE):
        return Path(given).expanduser()
    base = os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    return Path(base).expanduser() / "conveyor" / "identity"


@dataclass(frozen=True, slots=True)
class Login:
    """Somebody who is known to a cluster."""

    credentials: Credentials
    routers: tuple[str, ...]


@functools.cache
def login() -> Login | None:
    """Return who the user is; None: nobody in particular.

    Raises:
        OperationError: there is a certificate, and it cannot be used.
    """
    place = folder()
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
            f"your certificate cannot be used: {error}",
            f"`conveyor login` gets a new one; `conveyor logout` forgets it ({place})",
        ) from error
    return Login(credentials, cluster.routers)


async def stay_logged_in(channel: LeaderChannel) -> None:
    """Get the next certificate if it is time; that it fails is no failure of the command."""
    known = login()
    if known is None or not known.credentials.is_old:
        return
    from conveyor_grpc.clients.identity import IdentityClient, renew_certificate  # noqa: PLC0415

    try:
        await renew_certificate(IdentityClient(channel), known.credentials)
    except (ControlError, OSError, ValueError) as error:
        _log.info("the certificate was not renewed: %s", error)


def to_routers(endpoints: Sequence[str]) -> CallSecurity | None:
    """Return how to speak with routers; None: in the clear."""
    known = login()
    if known is None or all(is_loopback(one) and one not in known.routers for one in endpoints):
        return None
    from conveyor_grpc.identity.call_security import CallSecurity  # noqa: PLC0415

    return CallSecurity.to_routers(known.credentials)


def sidecar_channel(endpoint: str) -> LeaderChannel:
    """Return a channel to a sidecar, in the clear only where `to_routers` allows it, too."""
    known = login()
    if known is None or is_loopback(endpoint):
        return plain_sidecar_channel(endpoint)
    from conveyor_grpc.identity.call_security import CallSecurity  # noqa: PLC0415

    return LeaderChannel([endpoint], security=CallSecurity.to_sidecars(known.credentials))
