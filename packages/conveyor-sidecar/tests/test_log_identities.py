"""Sources get a position's offset and the identity of its log in separate fields."""

from conveyor_sdk.wire.source_pb2 import Ended, OpenPartition, ReadRequest
from conveyor_sidecar.routing.services.source_streams import _separate_log_identity

OFFSET = (7).to_bytes(8, "big")


def test_a_source_of_an_earlier_release_gets_the_eight_bytes_that_it_accepts():
    opening = ReadRequest(open=OpenPartition(resume=OFFSET + b"#log:a"))
    ended = ReadRequest(ended=Ended(position=OFFSET + b"#log:a"))
    for request in (opening, ended):
        _separate_log_identity(request)
    assert opening == ReadRequest(open=OpenPartition(resume=OFFSET, log_identity=b"a"))
    assert ended == ReadRequest(ended=Ended(position=OFFSET))
