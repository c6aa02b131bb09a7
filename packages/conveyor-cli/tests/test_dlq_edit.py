"""`conveyor dlq edit`. integration-tests/test_explain.py runs it on real processes."""

from conveyor_cli.commands.dlq_edit import lacks_event_time
from conveyor_grpc.wire.dead_letters_pb2 import Letter
from conveyor_sdk.wire.record_pb2 import Record


def test_a_row_that_failed_at_its_source_needs_an_event_time() -> None:
    record = Record(payload=b"{}")
    letter = Letter(stage="a", source_stage="a", edit={}, record=record.SerializeToString())
    assert lacks_event_time(letter)
    record.event_time.FromSeconds(1)
    letter.record = record.SerializeToString()
    assert not lacks_event_time(letter)
    assert not lacks_event_time(Letter(stage="a", source_stage="a"))
