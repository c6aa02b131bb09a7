"""The frame codec that all transports share, and the stream transport."""

from conveyor_sdk.carrier.errors import (
    MalformedFrame,
    MalformedMessage,
    MalformedStream,
    StreamRefused,
)
from conveyor_sdk.carrier.frame import (
    FRAME_BYTES_MAX,
    FRAME_BYTES_TARGET,
    FRAME_RECORDS_MAX,
    RECORD_BYTES_MAX,
    Frame,
    check_frame,
    from_records,
    lane_message,
    merge_frames,
)
from conveyor_sdk.carrier.handshake import Offer, StreamListener, connect, new_ticket
from conveyor_sdk.carrier.lineage import (
    LINEAGE_BYTES,
    OFFSET_MAX,
    Origin,
    key_hash,
    lineage,
    lineages,
    mix,
    output_paths,
)
from conveyor_sdk.carrier.outputs import derive
from conveyor_sdk.carrier.requests import (
    SourceAnswer,
    SourceRecords,
    TransformAnswer,
    check_body,
    encode_call,
    push_records,
    record_field,
    service_request,
    split_read_response,
    split_transform_response,
)
from conveyor_sdk.carrier.stream import MessageStream, StreamLimits
from conveyor_sdk.carrier.wildcard import wildcard_socket

__all__ = [
    "FRAME_BYTES_MAX",
    "FRAME_BYTES_TARGET",
    "FRAME_RECORDS_MAX",
    "LINEAGE_BYTES",
    "OFFSET_MAX",
    "RECORD_BYTES_MAX",
    "Frame",
    "MalformedFrame",
    "MalformedMessage",
    "MalformedStream",
    "MessageStream",
    "Offer",
    "Origin",
    "SourceAnswer",
    "SourceRecords",
    "StreamLimits",
    "StreamListener",
    "StreamRefused",
    "TransformAnswer",
    "check_body",
    "check_frame",
    "connect",
    "derive",
    "encode_call",
    "from_records",
    "key_hash",
    "lane_message",
    "lineage",
    "lineages",
    "merge_frames",
    "mix",
    "new_ticket",
    "output_paths",
    "push_records",
    "record_field",
    "service_request",
    "split_read_response",
    "split_transform_response",
    "wildcard_socket",
]
