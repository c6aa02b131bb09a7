"""Plaintext channels to sidecars, for the CLI and the dashboard."""

from __future__ import annotations

import os

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import UnauthenticatedError
from conveyor_sdk.process.local_token import TokenError, bearer, is_beside, local_token


def plain_sidecar_channel(endpoint: str) -> LeaderChannel:
    """Return a plaintext channel. On loopback it sends `CONVEYOR_LOCAL_TOKEN`, if set.

    Raises:
        UnauthenticatedError: The variable does not yield a valid token.
    """
    try:
        token = local_token(os.environ) if is_beside(endpoint) else ""
    except TokenError as error:
        raise UnauthenticatedError(str(error)) from None
    return LeaderChannel([endpoint], metadata=bearer(token) or None)
