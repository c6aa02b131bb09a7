"""The targets of `nox -s fuzz` accept the parsers as they are, and notice a faulty one."""

import random
import types

import pytest
from harness.fuzzing import csv_files, http2_frames, json_lines, protobuf_loops, record_metadata

from conveyor_sdk.carrier import payloads, record_fields
from conveyor_sdk.readers.csv.reader import CsvReader
from conveyor_sidecar.http2.connection import Connection


@pytest.mark.parametrize(
    "target", [csv_files, http2_frames, json_lines, protobuf_loops, record_metadata]
)
def test_seeds_and_their_mutations_pass(target):
    chance = random.Random(1)
    for seed in target.SEEDS:
        target.check(seed)
        for _ in range(50):
            mutated = bytearray(seed)
            mutated[chance.randrange(len(seed))] = chance.randrange(256)
            target.check(bytes(mutated))


def assert_detected(target):
    with pytest.raises(AssertionError):
        for seed in target.SEEDS:
            target.check(seed)


def test_a_csv_reader_that_resumes_at_the_start_is_detected(monkeypatch):
    monkeypatch.setattr(CsvReader, "seek", lambda *_: None)
    assert_detected(csv_files)


def test_a_client_that_loses_split_messages_is_detected(monkeypatch):
    def forget(_, stream):
        if stream.filled == stream.size:
            stream.size, stream.prefix = 0, b""

    monkeypatch.setattr(Connection, "_complete_message", forget)
    assert_detected(http2_frames)


def test_a_compiled_loop_that_differs_from_its_source_is_detected(monkeypatch):
    faulty = types.SimpleNamespace(cut_payloads=lambda *_: ([], []))
    monkeypatch.setitem(protobuf_loops.COMPILED, payloads, faulty)
    assert_detected(protobuf_loops)


def test_a_metadata_parser_that_differs_from_protobuf_is_detected(monkeypatch):
    monkeypatch.setitem(record_metadata.COMPILED, record_fields, record_fields)
    monkeypatch.setattr(record_fields, "_part", lambda *_: b"")
    assert_detected(record_metadata)
