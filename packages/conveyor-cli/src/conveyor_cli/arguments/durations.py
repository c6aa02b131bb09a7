"""Durations on the command line."""

import click

from conveyor_registry.model import parse_duration_ms


class DurationParam(click.ParamType[float]):
    """A duration with its unit, as manifests have it; seconds."""

    name = "duration"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Seconds of ``30m``, ``1h``, ``2d``."""
        try:
            return parse_duration_ms(str(value)) / 1000
        except ValueError as error:
            self.fail(str(error), param, ctx)
