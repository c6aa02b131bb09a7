"""The `rateLimit` of a stage, such as `40/s`, `100/15m` or `10 batches/s`."""

import re
from dataclasses import dataclass
from typing import Annotated, Any, Self

from pydantic import AfterValidator, PlainSerializer, PlainValidator, WithJsonSchema

from conveyor_registry.model.name_fields import Name
from conveyor_registry.model.units import format_duration, parse_duration_ms

_PATTERN = r"^([0-9]{1,9})( records?| batch| batches)?/([1-9][0-9]{0,4})?(s|m|min|h|d)$"


@dataclass(frozen=True, slots=True)
class Rate:
    """At most `count` records, or batches, in each `period_ms`."""

    count: int
    period_ms: int
    counts_batches: bool = False

    @classmethod
    def parse(cls, value: Any) -> Self:
        """Parse a rate as it is written in a manifest.

        Raises:
            ValueError: The value is not a positive rate.
        """
        match = re.fullmatch(_PATTERN, str(value))
        if match is None:
            raise ValueError(
                f"{value!r:.80} is not a rate; write a whole number and a period, like 40/s, 1/2s, "
                "5000/h or 10 batches/s (units: s, m, h, d)"
            )
        count, what, periods, unit = match.groups("")
        if not int(count):
            raise ValueError(
                "a limit of zero would block the stage forever; remove rateLimit for no limit, or "
                "run `conveyor pause` to stop the pipeline"
            )
        return cls(int(count), parse_duration_ms(f"{periods or 1}{unit[0]}"), "batch" in what)

    @property
    def per_second(self) -> float:
        """The rate per second."""
        return self.count * 1000 / self.period_ms

    def describe(self) -> str:
        """Return the limit's description in a plan."""
        return f"at most {self} across all instances"

    def __str__(self) -> str:
        period = re.sub(r"^1(?=[a-z])", "", format_duration(self.period_ms))
        return f"{self.count}{' batches' if self.counts_batches else ''}/{period}"


RateLimit = Annotated[
    Rate,
    PlainValidator(Rate.parse),
    PlainSerializer(str, return_type=str),
    WithJsonSchema({"type": "string", "pattern": _PATTERN}),
]


class _Group(str):
    __slots__ = ()

    def describe(self) -> str:
        """Return the group's description in a plan."""
        return f"shared with the stages of group {self}, whose lowest rateLimit applies"


RateLimitGroup = Annotated[Name, AfterValidator(lambda name: _Group(name))]  # noqa: PLW0108


def limit_key(pipeline_id: str, stage: str, group: str | None) -> str:
    """Return the cluster-wide key of a stage's limit. A group belongs to its namespace."""
    return f"{pipeline_id.partition('/')[0]}/{group}" if group else f"{pipeline_id}/{stage}"
