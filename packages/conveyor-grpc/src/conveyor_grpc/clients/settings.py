"""The client for the live settings of a router or sidecar."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import settings_pb2 as wire
from conveyor_grpc.wire.settings_pb2_grpc import SettingsStub


class SettingsClient:
    """Calls the `Settings` service of one router or sidecar."""

    def __init__(
        self, channel: LeaderChannel, endpoint: str | None = None, *, timeout_s: float = TIMEOUT_S
    ) -> None:
        """Create a client. The caller closes `channel`.

        Args:
            channel: A channel to the sidecar, or to the routers.
            endpoint: The router to call.
            timeout_s: The timeout of each call.
        """
        self._channel = channel
        self._endpoint = endpoint
        self._timeout_s = timeout_s

    async def list(self) -> Sequence[wire.Setting]:
        """Return the settings that can change at runtime, with their current values."""
        response = await self._channel.call_any(
            lambda channel: SettingsStub(channel).ListSettings,
            wire.ListSettingsRequest(),
            endpoint=self._endpoint,
            timeout_s=self._timeout_s,
        )
        return response.settings

    async def change(
        self, values: Mapping[str, str], for_s: float | None = None
    ) -> Sequence[wire.Setting]:
        """Change settings atomically, and return all live settings.

        Args:
            values: New values by key. An empty value restores the one from the file or environment.
            for_s: Revert the changes after this many seconds. With None they last until the process
                exits.

        Raises:
            InvalidRequestError: A key or value is invalid.
        """
        request = wire.ChangeSettingsRequest(values=values)
        if for_s is not None:
            request.lasting.FromMilliseconds(round(for_s * 1000))
        response = await self._channel.call_any(
            lambda channel: SettingsStub(channel).ChangeSettings,
            request,
            endpoint=self._endpoint,
            timeout_s=self._timeout_s,
        )
        return response.settings
