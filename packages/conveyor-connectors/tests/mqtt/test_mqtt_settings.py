"""Mistakes in the config of `mqtt` are found before a connection."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

from conveyor_connectors.mqtt.sink import MqttSink
from conveyor_connectors.mqtt.source import MqttSource
from conveyor_connectors.validation import check_written

MQTT = {"url": "mqtt://broker"}


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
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
