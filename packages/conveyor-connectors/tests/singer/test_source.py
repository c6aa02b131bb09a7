"""The `singer` source, with a tap that fails on demand. The integration tests run real taps."""

import json
import shlex
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_connectors.singer.messages import Messages, State
from conveyor_connectors.singer.source import SingerSource
from conveyor_connectors.testing import Sidecar, SourceConformance, Stopped, Waiting
from conveyor_sdk import Record, Unreadable

pytestmark = pytest.mark.processes
COMMANDS = {"tap": shlex.join([sys.executable, "-S", f"{Path(__file__).parent}/apps/tap_lines.py"])}
CONFIG = {"tap": "tap", "discovery": "none", "secrets": {"login.token": "correct-token"}}


def record(row):
    return json.dumps({"type": "RECORD", "stream": "s", "record": row})


def append(directory, *lines):
    with (directory / "messages.jsonl").open("a") as file:
        file.write("".join(f"{line}\n" for line in lines))


@pytest.mark.long
class TestSinger(SourceConformance):
    connector, promises = SingerSource, ("bounded", "paths", "secrets")

    def commands(self):
        return COMMANDS

    def create(self, place):
        return CONFIG | {"directory": place.directory}

    def seed(self, place, rows):
        append(place.directory, *map(record, rows))

    def seed_unreadable(self, place):
        append(place.directory, "a stray print")


@pytest.fixture
def start(tmp_path):
    with Sidecar(tmp_path) as sidecar:
        sidecar.commands = COMMANDS
        yield lambda **more: sidecar.start(SingerSource, CONFIG | {"directory": tmp_path} | more)


@pytest.mark.long
def test_a_failed_tap_does_not_complete_and_resumes_at_its_last_state(start, tmp_path):
    append(tmp_path, *(record({"id": n}) for n in range(3)), "crash")
    stage = start()
    first = stage.open()
    with pytest.raises(Waiting, match="exited with status 1: the server is gone"):
        first.read()
    assert not first.result.dead_letters
    assert stage.open(first.result.positions).read(1).rows == [{"id": 2}]


def test_a_state_without_records_is_kept(start, tmp_path):
    append(tmp_path, "", '{"type": "ACTIVATE_VERSION"}')
    stage = start()
    first = stage.open().read()
    assert not first.rows + first.dead_letters
    (tmp_path / "messages.jsonl").write_text(f"crash\ncrash\n{record({'id': 1})}")
    assert stage.open(first.positions).read().rows == [{"id": 1}]


@pytest.mark.long
def test_a_noisy_tap_with_long_lines_is_run_again_with_its_state(start, tmp_path):
    rows = [{"text": "x" * 1_000_000}, {"id": 2}, {"id": 3}, {"id": 4}]
    append(tmp_path, *map(record, rows[:2]))
    reader = start(interval="10ms", settings='{"noise": 30000}').open()
    reader.read(2)
    append(tmp_path, *map(record, rows[2:]))
    assert reader.read(4).rows == rows


@pytest.mark.long
def test_a_pruned_state_stops_the_source(start, tmp_path):
    append(tmp_path, *[record({})] * 220)
    stage = start(interval="1h")
    reader = stage.open()
    reader.read(220)
    reader.commit()
    reader.close()
    with pytest.raises(Stopped, match="has no state for the position"):
        stage.open(reader.steps[4].positions).read(1)


@pytest.mark.parametrize(
    ("line", "config", "error", "reason"),
    [
        ("hang", {"idleTimeout": "100ms"}, Waiting, "sent nothing"),
        ('{"type": "BATCH"}', {}, Stopped, "remove batch_config"),
    ],
)
def test_a_tap_that_cannot_be_read_has_a_reason(start, tmp_path, line, config, error, reason):
    append(tmp_path, line)
    with pytest.raises(error, match=reason):
        start(**config).open().read()


def test_a_record_has_its_digits_key_and_types():
    properties = {
        "id": {"type": ["null", "integer"]},
        "n": {"type": "number", "multipleOf": 0.01},
        "at": {"anyOf": [{"type": "string", "format": "date-time"}, {"type": "null"}]},
        "any": {},
    }
    schema = {"type": "SCHEMA", "stream": "s", "schema": {"properties": properties}}
    messages, row = Messages("tap"), b'{"id": 7, "n": 12345678901234567890.10}'
    messages.parse(json.dumps(schema | {"key_properties": ["id"]}).encode())
    found = messages.parse(b'{"type": "RECORD", "stream": "s", "record": %s}' % row)
    assert (found.value, found.key, found.headers["conveyor-table"]) == (row, b"7", "s")
    assert found.headers["conveyor-columns"] == '{"id":"integer","n":"decimal","at":"timestamptz"}'


def test_a_byte_order_mark_does_not_hide_the_first_schema():
    messages = Messages("tap")
    schema = '{"type": "SCHEMA", "stream": "s", "key_properties": ["id"]}'
    assert messages.parse(schema.encode("utf-8-sig")) is None
    assert messages.parse(record({"id": 7}).encode()).key == b"7"


def test_a_number_that_a_float_would_round_causes_one_warning(caplog):
    messages, schema = Messages("tap"), {"properties": {"n": {"type": "number"}}}
    messages.parse(json.dumps({"type": "SCHEMA", "stream": "s", "schema": schema}).encode())
    for number, warnings in [(0.1 + 0.2, 0), ("x" * 20, 0), (2**53 + 1, 1), (2**53 + 3, 1)]:
        assert isinstance(messages.parse(record({"n": number}).encode()), Record)
        assert caplog.text.count("field 'n' of stream s has more digits") == warnings


WORDS = st.sampled_from(["type", "properties", "anyOf", "format", "string", "number"])
VALUES = st.recursive(
    st.none() | WORDS, lambda one: st.lists(one) | st.dictionaries(WORDS, one), max_leaves=6
)


@pytest.mark.long
@given(st.sampled_from(["RECORD", "SCHEMA", "STATE", "x"]), VALUES, st.binary(max_size=1))
def test_no_line_crashes_the_parser(kind, value, end):
    message = {"type": kind, "schema": {"properties": value}, "record": value, "value": value}
    item = Messages("tap").parse(json.dumps(message).encode() + end)
    assert isinstance(item, Record | State | Unreadable | None)
