import json
import os
import sys
from datetime import UTC, datetime

import pytest

from conveyor_connectors.stdout import sink as stdout
from conveyor_connectors.stdout.sink import StdoutSink
from conveyor_sdk import Busy, Record


def test_each_record_is_one_line_with_its_numbers_unchanged(stage, capfd):
    payloads = [b'{\n "n": 12345678901234567890123.10}', b"two\nlines", b"\xff", b""]
    StdoutSink().build(stage)([Record(payload) for payload in payloads])
    lines = ['{"n":12345678901234567890123.10}', r'"two\nlines"', r'"\\xff"', '""']
    assert capfd.readouterr().out.splitlines() == lines


def test_metadata(stage, capfd):
    record = Record(b"1", key="k", headers={"a": "b"}, event_time=datetime(2025, 1, 1, tzinfo=UTC))
    StdoutSink(metadata="true").build(stage)([record])
    assert json.loads(capfd.readouterr().out) == {
        "key": "k",
        "type": "",
        "headers": {"a": "b"},
        "eventTime": "2025-01-01T00:00:00Z",
        "value": 1,
    }


def test_records_wait_for_a_full_pipe(stage, monkeypatch):
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with open(reading, "rb"), open(writing, "wb", buffering=0) as pipe:  # noqa: PTH123
        while pipe.write(b"x" * 4096):
            pass
        monkeypatch.setattr(sys, "stdout", pipe)
        monkeypatch.setattr(stdout, "BLOCKED_S", 0)
        with pytest.raises(Busy, match="standard output is blocked"):
            StdoutSink().build(stage)([Record(b"1")])
