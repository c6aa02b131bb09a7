"""The `schedule` source."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from importlib.util import find_spec
from typing import Annotated, Literal, Self
from zoneinfo import ZoneInfo

from pydantic import field_validator, model_validator

from conveyor_connectors.connector import Connector, ConnectorType
from conveyor_connectors.fields import DurationMs, TimeZone
from conveyor_connectors.stage import Stage
from conveyor_registry.model.units import Within
from conveyor_sdk import Advance, Record, Source, source

SLEEP_MAX_S = 1.0
"""The clock is read at least this often, because it can be set or the machine suspended."""
ON_TIME_MS = 60_000


def now_ms() -> int:
    """Return the Unix time in milliseconds."""
    return int(datetime.now(UTC).timestamp() * 1000)


class ScheduleSource(Connector):
    """Emits a record `{"due": TIME}` on a cron schedule or at a fixed interval.

    The due time is the record's event time and its offset. A local time that a clock change repeats
    is due once; one that it skips is due when the clock changes.
    """

    connector_type = ConnectorType("schedule", "source", requires=("cronsim",), extra="schedule")
    guarantee = "exactly once"
    example = 'cron: "30 6 * * MON-FRI"\ntimeZone: Europe/Berlin'

    cron: str | None = None
    """A cron expression with five fields. Give either `cron` or `every`."""
    every_ms: Annotated[DurationMs, Within("10ms", "365d")] | None = None
    """The interval. Due times are multiples of it since 1970-01-01 UTC."""
    time_zone: TimeZone = "UTC"
    """The time zone of `cron`, such as `America/New_York`."""
    missed: Literal["all", "skip"] = "all"
    """What to do with due times that passed while the pipeline was not running. `all` emits each of
    them, and supports exactly-once delivery. `skip` omits those that are more than a minute late.
    """

    @field_validator("cron")
    @classmethod
    def _check_cron(cls, cron: str | None) -> str | None:
        if cron is not None and find_spec("cronsim") is not None:
            import cronsim  # noqa: PLC0415 - optional dependency

            try:
                next(cronsim.CronSim(cron, datetime.now(UTC)))
            except (cronsim.CronSimError, StopIteration) as error:
                reason = str(error).lower() or "it is never due"
                raise ValueError(f"{cron!r} is not a valid cron expression: {reason}") from None
        return cron

    @model_validator(mode="after")
    def _check_one(self) -> Self:
        if (self.cron is None) == (self.every_ms is None):
            raise ValueError("give either cron or every")
        return self

    def next_due(self, start_ms: int) -> int:
        """Return the first due time at or after `start_ms`, in Unix milliseconds."""
        if self.every_ms is not None:
            return -(-start_ms // self.every_ms) * self.every_ms
        import cronsim  # noqa: PLC0415 - optional dependency

        before = datetime.fromtimestamp((start_ms - 1) // 1000, ZoneInfo(self.time_zone))
        times = (int(one.timestamp()) * 1000 for one in cronsim.CronSim(self.cron or "", before))
        return next(due for due in times if due >= start_ms)

    def build(self, stage: Stage) -> Source:
        """Return the source."""

        # With `skip`, a replay omits records, so the offsets are not stable.
        @source(name=stage.service, stable_offsets=self.missed == "all")
        async def schedule(resume: int | None) -> AsyncIterator[object]:
            if resume is None:
                start = now_ms()
                yield Advance(start)  # Due times after the first start are never missed silently.
            else:
                start = resume if self.missed == "all" else resume + 1
            while True:
                if self.missed == "skip":
                    start = max(start, now_ms() - ON_TIME_MS)
                due = self.next_due(start)
                while (left_ms := due - now_ms()) > 0:  # noqa: ASYNC110
                    await asyncio.sleep(min(left_ms / 1000, SLEEP_MAX_S))
                if self.missed == "all" or -left_ms <= ON_TIME_MS:
                    time = datetime.fromtimestamp(due / 1000, UTC)
                    yield Record({"due": time}, event_time=time), due
                start = due + 1

        return schedule
