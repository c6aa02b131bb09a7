"""Mistakes in the config of `rabbitmq` are found before a connection."""

import pytest

from conveyor_connectors.rabbitmq.sink import RabbitmqSink

RABBIT = {"url": "amqp://broker", "username": "user", "password": "secret"}


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
        (RabbitmqSink, RABBIT, "either queue or exchange"),
        (RabbitmqSink, RABBIT | {"queue": "a", "routingKey": "b"}, "needs exchange"),
        (RabbitmqSink, RABBIT | {"exchange": "a", "routingKey": "{b"}, "brace"),
        (RabbitmqSink, RABBIT | {"queue": "é" * 128}, "255 bytes"),
        (RabbitmqSink, {"url": "amqp://broker", "queue": "a"}, "give username"),
    ],
)
def test_a_mistake_is_explained(model, config, message):
    with pytest.raises(ValueError, match=message):
        model.model_validate(config)
