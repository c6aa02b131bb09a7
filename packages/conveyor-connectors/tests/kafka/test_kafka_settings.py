"""Mistakes in the config of the `kafka` source and sink, and the policy."""

from dataclasses import replace

import pytest
from pydantic import ValidationError

from conveyor_connectors import Policy
from conveyor_connectors.kafka.sink import KafkaSink
from conveyor_connectors.kafka.source import KafkaSource
from conveyor_connectors.policy import Forbidden

BASE = {"brokers": "localhost:9092", "topic": "orders"}
REGISTRY = {"url": "http://localhost:8081"}


@pytest.mark.parametrize(
    ("model", "config", "problem"),
    [
        (KafkaSource, {"brokers": "kafka"}, "HOST:PORT"),
        (KafkaSource, {"brokers": "localhost:1 localhost:2"}, "HOST:PORT"),
        (KafkaSource, {"topic": "^orders.*"}, "a topic's name"),
        (KafkaSource, {"start": "2026-01-31T12:00:00"}, "a time with a zone"),
        (KafkaSource, {"keyFormat": "avro"}, "needs a schema registry"),
        (KafkaSource, {"username": "a"}, "together"),
        (KafkaSource, {"tls": "false", "ca": "PEM"}, "need tls"),
        (KafkaSource, {"options": {"plugin.library.paths": "a"}}, "is not allowed"),
        (KafkaSink, {"options": {"sasl.kerberos.kinit.cmd": "a"}}, "is not allowed"),
        (KafkaSink, {"options": {"bootstrap.servers": "a:1"}}, "is not allowed"),
        (KafkaSink, {"format": "protobuf"}, "needs a schema registry"),
        (KafkaSink, {"registry": REGISTRY, "register": "true"}, "register needs schema"),
    ],
)
def test_a_mistake_is_explained(model, config, problem):
    with pytest.raises(ValidationError) as raised:
        model.model_validate(BASE | config)
    assert problem in str(raised.value)


@pytest.mark.parametrize("model", [KafkaSource, KafkaSink])
@pytest.mark.parametrize(
    "config", [{"brokers": "localhost:9092, localhost:8081"}, {"registry": REGISTRY}]
)
def test_the_policy_must_list_every_bootstrap_server_and_the_registry(model, config, stage):
    narrow = replace(stage, policy=Policy(connect=("localhost:9092",)))
    with pytest.raises(Forbidden, match="localhost:8081"):
        model.model_validate(BASE | config).build(narrow)
