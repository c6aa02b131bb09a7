"""Decides where a manifest may make the routers store checkpoints.

A location must equal an allowed one. A path below it is rejected, because it could lie inside the
`NAMESPACE/PIPELINE/` prefix of another pipeline.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from conveyor_registry.model import Pipeline, Problem
from conveyor_registry.model.policies import WatermarkPolicy
from conveyor_registry.model.units import format_duration

_DEFAULT_DIRECTORY = "checkpoints"
_KEY = ("spec", "checkpoints")


@dataclass(frozen=True, slots=True)
class CheckpointLocations:
    """The locations that one router allows.

    Attributes:
        allowed: The setting `checkpoints.locations`.
        base: The directory against which relative paths are resolved.
        is_local: Whether the router is unsecured and on loopback. It then allows any location
            unless some are listed.
    """

    allowed: Sequence[str] = ()
    base: Path = Path()
    is_local: bool = True

    def resolve(self, to: str | None, namespace: str) -> str:
        """Return the URL or absolute path for a manifest's `to`.

        Raises:
            ValueError: The location is not allowed.
        """
        allowed = [self._normalized(one.replace("{namespace}", namespace)) for one in self.allowed]
        if not allowed and self.is_local:
            return self._normalized(to or _DEFAULT_DIRECTORY)
        if not allowed:
            raise ValueError(
                "the routers allow no location for checkpoints; set checkpoints.locations"
                " (CONVEYOR_CHECKPOINTS__LOCATIONS) on every router"
            )
        location = self._normalized(to) if to else allowed[0]
        if location not in allowed:
            raise ValueError(
                f"the routers do not allow checkpoints in {to}; use {' or '.join(allowed)}, or add"
                " the location to checkpoints.locations on every router"
            )
        return location

    def problems(self, pipeline: Pipeline, routers: int) -> Iterator[Problem]:
        """Yield the errors and warnings for a pipeline's schedule."""
        policy = pipeline.spec.checkpoints
        if policy is None:
            return
        try:
            location = self.resolve(policy.to, pipeline.namespace)
        except ValueError as error:
            yield Problem.error((*_KEY, "to"), str(error))
            return
        if routers > 1 and "://" not in location:
            yield Problem.warning(
                (*_KEY, "to"),
                f"the current leader writes to {location}, so all routers must share that"
                " directory; otherwise use a bucket",
            )
        watermarks = [one.watermark or WatermarkPolicy() for one in pipeline.stages if one.source]
        idle_ms = max((one.idle_timeout_ms for one in watermarks), default=0)
        if policy.every_ms <= idle_ms:
            yield Problem.warning(
                (*_KEY, "every"),
                f"each checkpoint restarts the sources' idleTimeout of {format_duration(idle_ms)},"
                " so an idle partition would hold back the watermark; if the pipeline uses event"
                " time, choose a longer interval",
            )

    def _normalized(self, location: str) -> str:
        if "://" not in location:
            return os.path.abspath(self.base / location)  # noqa: PTH100 - must not access the disk
        url, separator, options = location.partition("?")
        return f"{url.rstrip('/')}{separator}{options}"
