"""The `Settings` service, with which operators change the settings of a running process.

Routers and sidecars both serve it, each with its own `LiveSettings`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol

from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.identity.callers import caller
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import settings_pb2 as wire
from conveyor_grpc.wire.settings_pb2_grpc import SettingsServicer as _Servicer

SERVICE = "conveyor.control.v1.Settings"


class LiveSetting(Protocol):
    """The current state of one setting. See `conveyor_config.LiveSetting`."""

    @property
    def key(self) -> str: ...  # noqa: D102
    @property
    def value(self) -> str: ...  # noqa: D102
    @property
    def source(self) -> str: ...  # noqa: D102
    @property
    def left_s(self) -> float | None: ...  # noqa: D102
    @property
    def allowed(self) -> str: ...  # noqa: D102
    @property
    def description(self) -> str: ...  # noqa: D102


class LiveSettings(Protocol):
    """The settings of a process; see `conveyor_config.LiveSettings`."""

    @property
    def refusals(self) -> type[Exception]:
        """The exception class that `change` raises for invalid input."""
        ...

    def listed(self) -> Iterable[LiveSetting]:
        """Return the settings that can change at runtime."""
        ...

    def change(self, values: Mapping[str, str], for_s: float | None = None, by: str = "") -> None:
        """Apply all values atomically."""
        ...


class SettingsServicer(_Servicer):
    """Serves the live settings of one process."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings

    async def ListSettings(  # noqa: N802
        self, request: wire.ListSettingsRequest, context: Context
    ) -> wire.ListSettingsResponse:
        """Return the settings that can change at runtime, with their current values."""
        return self._listed()

    async def ChangeSettings(  # noqa: N802
        self, request: wire.ChangeSettingsRequest, context: Context
    ) -> wire.ListSettingsResponse:
        """Change settings for a given time, or until the process exits."""
        who = caller()
        for_s = None
        if request.HasField("lasting"):
            for_s = request.lasting.ToMilliseconds() / 1000
            if for_s <= 0:
                raise InvalidRequestError("the duration of a settings change must be positive")
        try:
            self._settings.change(dict(request.values), for_s, "" if who is None else str(who))
        except self._settings.refusals as error:
            raise InvalidRequestError(str(error)) from error
        return self._listed()

    def _listed(self) -> wire.ListSettingsResponse:
        response = wire.ListSettingsResponse()
        for one in self._settings.listed():
            told = response.settings.add(
                key=one.key,
                value=one.value,
                source=one.source,
                allowed=one.allowed,
                description=one.description,
            )
            if one.left_s is not None:
                told.left.FromMilliseconds(round(one.left_s * 1000))
        return response
