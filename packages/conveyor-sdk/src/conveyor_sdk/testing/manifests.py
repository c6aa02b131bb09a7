"""Finds the code that turns a manifest into stages.

The manifest parser and the connectors are in packages above the SDK, so conveyor-connectors
provides that code as an entry point.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from importlib.metadata import entry_points
from pathlib import Path

from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.testing.topology import Stage


@dataclass(frozen=True, slots=True)
class ManifestTest:
    """The arguments of `run_pipeline` that determine the stages of a manifest."""

    path: Path
    pipeline: str | None
    services: Sequence[Service]
    fixtures: Mapping[str, object]
    secrets: Mapping[str, str] = field(repr=False)

    async def stages(self, resources: AsyncExitStack) -> list[Stage]:
        """Return the stages in topological order. The caller closes `resources` after the run.

        Raises:
            SdkError: The pipeline cannot run, or conveyor-connectors is not installed.
        """
        for entry in entry_points(group="conveyor.testing", name="manifest"):
            stages: list[Stage] = await entry.load()(self, resources)
            return stages
        raise SdkError(
            f"cannot read {self.path}: run_pipeline needs the package conveyor-connectors for "
            "manifests; install it from the same place as conveyor-sdk, for example with `pip "
            "install ./packages/*` in a checkout of Conveyor"
        )
