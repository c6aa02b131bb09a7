"""Runs the conformance kit on the connectors that need no external system."""

import json
from contextlib import redirect_stdout

import pytest

from conveyor_connectors.dedupe.transform import Dedupe
from conveyor_connectors.generate.source import GenerateSource
from conveyor_connectors.map.transform import Map
from conveyor_connectors.schedule.source import ScheduleSource
from conveyor_connectors.stdout.sink import StdoutSink
from conveyor_connectors.testing import SinkConformance, SourceConformance, TransformConformance


class TestGenerate(SourceConformance):
    connector, promises = GenerateSource, ("stable_offsets", "bounded")

    def create(self, place):
        return {"count": 20}


class TestSchedule(SourceConformance):
    connector, promises = ScheduleSource, ("stable_offsets",)

    def create(self, place):
        return {"every": "10ms"}


@pytest.mark.long
class TestScheduleThatSkips(SourceConformance):
    connector = ScheduleSource

    def create(self, place):
        return {"every": "10ms", "missed": "skip"}


class TestStdout(SinkConformance):
    connector = StdoutSink

    def create(self, place):
        output = place.resources.enter_context(place.stdout.open("a"))
        place.resources.enter_context(redirect_stdout(output))
        return {}

    def read(self, place):
        lines = place.stdout.read_bytes().split(b"\n")[:-1]
        return [one.encode() if isinstance(one, str) else one for one in map(json.loads, lines)]


class TestMap(TransformConformance):
    connector = Map

    def create(self, place):
        return {"steps": [{"filter": "cel: value.id % 4 != 1"}, {"rename": {"name": "label"}}]}

    def expected(self, rows):
        return [{"id": row["id"], "label": row["name"]} for row in rows if row["id"] % 4 != 1]


class TestDedupe(TransformConformance):
    connector, promises = Dedupe, ("transactional",)

    def create(self, place):
        return {"key": "id", "within": "1d"}

    def expected(self, rows):
        times = {
            row["id"]: f"2025-01-01T00:{row['id'] // 60:02}:{row['id'] % 60:02}" for row in rows
        }
        firsts = {row["id"]: row for row in rows}.values()
        return [row | {"event_time": f"{times[row['id']]}+00:00"} for row in firsts]
