"""The parts of the `nats` connectors that need no server."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_connectors.nats.messages import Delivery, parse_headers
from conveyor_connectors.nats.sink import NatsSink
from conveyor_connectors.nats.source import NatsSource
from conveyor_connectors.validation import check_written


@given(st.binary())
def test_garbage_does_not_hide_a_later_header(garbage):
    assert parse_headers(b"NATS/1.0\r\n%s\r\nTrace-Id: a:b\r\n\r\n" % garbage)["Trace-Id"] == "a:b"


@pytest.mark.parametrize("reply", [b"$JS.ACK.s.c.1.2.3.4.5", b"$JS.ACK.hub.acc.s.c.1.2.3.4.5.x"])
def test_both_forms_of_the_reply_subject(reply):
    assert Delivery.of((b"", reply, b"", b"")) == (2, 3, 4, 5)


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
        (NatsSource, {"url": "nats://a,tls://b", "stream": "s"}, "same scheme"),
        (NatsSource, {"url": "nats://a", "stream": "orders.eu"}, "without spaces, dots"),
        (NatsSource, {"url": "nats://a", "stream": "s", "subject": ">.a"}, "expected a subject"),
        (NatsSink, {"url": "nats://a", "subject": "a.*"}, "without wildcards"),
        (NatsSink, {"url": "nats://a", "subject": "a.{b"}, "unmatched"),
    ],
)
def test_mistakes_are_explained(model, config, message):
    problems = str(check_written(model, config))
    assert message in problems
    assert "hunter2" not in problems
