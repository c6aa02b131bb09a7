"""Durations on the command line."""

import click

from conveyor_registry.model import parse_duration_ms


class DurationParam(click.ParamType[float]):
    """A duration with a unit, as in manifests. It is converted to seconds."""

    name = "duration"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Convert a value such as `30m`, `1h` or `2d` to seconds."""
        try:
            return parse_duration_ms(str(value)) / 1000
        except ValueError as error:
            self.fail(str(error), param, ctx)
