"""Mistakes in the config of `rabbitmq` and `mqtt` are found before a connection."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

from conveyor_connectors.mqtt.sink import MqttSink
from conveyor_connectors.mqtt.source import MqttSource
from conveyor_connectors.rabbitmq.sink import RabbitmqSink
from conveyor_connectors.validation import check_written

RABBIT = {"url": "amqp://broker", "username": "user", "password": "secret"}
MQTT = {"url": "mqtt://broker"}


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
        (RabbitmqSink, RABBIT, "either queue or exchange"),
        (RabbitmqSink, RABBIT | {"queue": "a", "routingKey": "b"}, "needs exchange"),
        (RabbitmqSink, RABBIT | {"exchange": "a", "routingKey": "{b"}, "brace"),
        (RabbitmqSink, RABBIT | {"queue": "é" * 128}, "255 bytes"),
        (RabbitmqSink, {"url": "amqp://broker", "queue": "a"}, "give username"),
        (MqttSink, MQTT | {"topic": "a/+"}, "without wildcards"),
        (MqttSink, MQTT | {"topic": "a\n"}, "control characters"),
        (MqttSink, {"url": "mqtt://broker/a", "topic": "a"}, "remove the path"),
        (MqttSource, MQTT | {"topics": "a/#/b"}, "expected a filter"),
        (MqttSource, MQTT | {"topics": "$share/group/"}, "expected a filter"),
    ],
)
def test_a_mistake_is_explained(model, config, message):
    with pytest.raises(ValueError, match=message):
        model.model_validate(config)


@given(st.text("a/+#", max_size=6))
def test_a_topic_filter_is_valid_if_the_driver_accepts_it(topic):
    problems = check_written(MqttSource, MQTT | {"topics": topic})
    try:
        Client(CallbackAPIVersion.VERSION2).subscribe(topic)
    except ValueError:
        assert problems
    else:
        assert not problems
