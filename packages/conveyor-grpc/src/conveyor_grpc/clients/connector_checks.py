"""The client for checking a connector's configuration from a sidecar's connector host."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.wire.connector_checks_pb2 import CheckConnectorRequest
from conveyor_grpc.wire.connector_checks_pb2_grpc import ConnectorChecksStub
from conveyor_sdk.wire.connectors_pb2 import ConnectorFinding

CHECK_TIMEOUT_S = 120.0
"""Longer than the sidecar's and the host's timeouts, whose errors are more specific."""


class ConnectorChecksClient:
    """Calls the `ConnectorChecks` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel) -> None:
        """Create a client. The caller closes `channel`."""
        self._channel = channel

    async def check(self, request: CheckConnectorRequest) -> Sequence[ConnectorFinding]:
        """Return the findings about one stage.

        Raises:
            ControlError: The sidecar is unreachable, has no host or rejected the request.
        """
        response = await self._channel.call_any(
            lambda channel: ConnectorChecksStub(channel).Check, request, timeout_s=CHECK_TIMEOUT_S
        )
        return response.findings
