"""The payloads of messages are checked against their format."""

from conveyor_connectors.shared.queues.payloads import incoming
from conveyor_sdk import Record


def test_a_byte_order_mark_is_removed_only_from_valid_json():
    valid, broken = (Record(text.encode("utf-8-sig"), "key") for text in ("[1]", "[1"))
    assert incoming(valid, "json", "a message") == Record(b"[1]", "key")
    assert incoming(valid, "raw", "a message") is valid
    assert incoming(broken, "json", "a message").data is broken
