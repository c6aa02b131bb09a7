from contextlib import aclosing
from datetime import datetime

import pytest
from pydantic import ValidationError

from conveyor_connectors.schedule import source as schedule
from conveyor_connectors.schedule.source import ScheduleSource
from conveyor_sdk import Advance


def ms(text):
    return int(datetime.fromisoformat(text).timestamp() * 1000)


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("2025-03-29T12:00Z", ["2025-03-30T03:00+02:00", "2025-03-31T02:30+02:00"]),
        ("2025-10-25T12:00Z", ["2025-10-26T02:30+02:00", "2025-10-27T02:30+01:00"]),
        ("2025-10-26T02:10+01:00", ["2025-10-27T02:30+01:00", "2025-10-28T02:30+01:00"]),
        ("2025-06-01T02:30+02:00", ["2025-06-01T02:30+02:00", "2025-06-02T02:30+02:00"]),
    ],
)
def test_a_daily_time_is_due_once_across_clock_changes(start, expected):
    config = ScheduleSource(cron="30 2 * * *", timeZone="Europe/Berlin")
    first = config.next_due(ms(start))
    assert [first, config.next_due(first + 1)] == [ms(one) for one in expected]


@pytest.mark.asyncio
@pytest.mark.parametrize(("missed", "first"), [("all", "10:00"), ("skip", "12:00")])
async def test_missed_times(stage, monkeypatch, missed, first):
    monkeypatch.setattr(schedule, "now_ms", lambda: ms("2025-06-01T12:00:30Z"))
    source = ScheduleSource(every="1h", missed=missed).build(stage)
    assert source.stable_offsets == (missed == "all")
    async with aclosing(source(resume=ms("2025-06-01T09:00Z") + 1)) as events:
        record, offset = await anext(events)
    assert offset == ms(f"2025-06-01T{first}Z")
    assert record.value == {"due": record.event_time}


@pytest.mark.asyncio
async def test_the_first_start_is_committed(stage, monkeypatch):
    monkeypatch.setattr(schedule, "now_ms", lambda: 1234)
    async with aclosing(ScheduleSource(every="1h").build(stage)(resume=None)) as events:
        assert await anext(events) == Advance(1234)


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({}, "either cron or every"),
        ({"cron": "61 * * * *"}, "bad minute"),
        ({"cron": "0 0 30 2 *"}, "not a valid cron expression"),
        ({"cron": "* * * * *", "timeZone": "Berlin"}, "unknown time zone 'Berlin'"),
    ],
)
def test_mistakes(config, message):
    with pytest.raises(ValidationError, match=message):
        ScheduleSource(**config)
