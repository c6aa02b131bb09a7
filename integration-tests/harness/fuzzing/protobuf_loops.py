"""The compiled loops over protobuf messages, against their Python source and against protobuf.

The loops are compiled without bounds checks. Their Python source gives the fuzzer its coverage, and
raises IndexError where the compiled code would read beyond a buffer.
"""

from __future__ import annotations

import struct
from types import ModuleType
from typing import Any

from conveyor_sdk.carrier import loops, native, payloads, record_run
from conveyor_sdk.wire import record_pb2, sink_pb2
from harness.fuzzing.script import Script

COMPILED = {loops: native.loops, payloads: native.payloads}


def _call(module: ModuleType, name: str, *arguments: object) -> Any:
    """Call both forms of a function. Return their common result; None if both reject the input."""
    outcomes = []
    for form in (module, COMPILED[module]):
        try:
            outcomes.append((getattr(form, name)(*arguments), None))
        except (IndexError, OverflowError, ValueError) as error:
            outcomes.append((None, repr(error)))
    assert outcomes[0] == outcomes[1], (name, outcomes)
    return outcomes[0][0]


def _records(script: Script) -> None:
    """Records that the loops accept must be those that protobuf parses, also when written again."""
    data = script.rest()
    _call(loops, "record_lengths", data, 0, False)
    lengths = _call(loops, "record_lengths", data, 0, True)
    if lengths is None:
        return
    parsed = sink_pb2.SinkRequest.FromString(data[: _call(loops, "sum_u32", lengths)])
    found, others = _call(payloads, "cut_payloads", data, 0, lengths)
    assert found == [record.payload for record in parsed.records]
    for form in (record_run, native.record_run):
        run = form.SourceRun(len(data))
        while (place := run.add_all(found, others, run.count, len(data))) < len(found):
            run.add(found[place], others[place] if others else b"")
        parts = []
        while run.count:
            parts += run.cut(3, 100)[0]
        assert run.size == 0
        assert sink_pb2.SinkRequest.FromString(b"".join(parts)) == parsed


def _fields(script: Script) -> None:
    at, end = script.number(2, signed=True), script.number(2, signed=True)
    tag, lengths, data = script.number(), script.chunk(), script.rest()
    _call(loops, "field", data, at, tag)
    _call(loops, "place_of", data, at, tag)
    _call(loops, "record_lengths", data, at, True)
    _call(loops, "packed_numbers", data, at, end)
    _call(payloads, "cut_payloads", data, at, lengths)
    _call(payloads, "has_digits", data, 1 + tag)


def _columns(script: Script) -> None:
    number, count, base = script.number(9, signed=True), script.number(), script.take(16)
    origins, paths, column = script.chunk(), script.chunk(), script.rest()
    _call(loops, "counted_u64", number, count)
    _call(loops, "first_not_above", column, number)
    _call(loops, "lineages", origins, column, paths, lambda *_: base)
    for name in ("sum_u32", "highest_u32", "neighbour_runs"):
        _call(loops, name, column)


def check(data: bytes) -> None:
    """Run the group of functions that the first byte selects."""
    script = Script(data)
    (_records, _fields, _columns)[script.number() % 3](script)


_RECORDS = sink_pb2.SinkRequest(
    records=[
        record_pb2.Record(payload=b"1234567890" * 20),
        record_pb2.Record(),
        record_pb2.Record(
            payload=b"{}", key=b"k", headers={"é": "€😀"}, event_time={"seconds": -1, "nanos": 5}
        ),
    ]
).SerializeToString()
SEEDS = [
    b"\0" + _RECORDS,
    b"\1" + struct.pack("<hhBBI", 0, 20, 0x12, 4, 206) + _RECORDS,
    b"\2" + bytes(9) + b"\3" + b"\xff" * 16 + b"\0\0" + struct.pack("<4Q", 1, 2, 4, 2**64 - 1),
]
