"""The `kafka` sink against a real broker."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from harness.servers import kafka_clients as clients

from conveyor_connectors.kafka.sink import KafkaSink
from conveyor_connectors.kafka.source import KafkaSource
from conveyor_connectors.testing import Sidecar, Waiting, write_sink
from conveyor_sdk import Record


def new_topic(kafka, partitions=1, settings=None):
    topic = clients.make_topic(kafka.servers, clients.unique("out"), partitions, settings)
    return topic, {"brokers": kafka.servers, "topic": topic, "dedupTopic": f"{topic}-written"}


def test_records_tables_and_tombstones_are_written_and_invalid_ones_rejected(kafka, tmp_path):
    topic, config = new_topic(kafka, 1, {"cleanup.policy": "compact", "max.message.bytes": "2000"})
    table = pa.table({"id": [2**63 - 1], "price": [Decimal("1.50")]})
    tombstone = Record(b"", key=b"a", headers={"conveyor-tombstone": "true"})
    bad = [b"{", {"other": 1}, {"id": None}, {"id": 1, "text": "x" * 2000}]
    written = write_sink(
        KafkaSink, config | {"key": "id"}, tmp_path, [{"id": "a"}, *bad, table, tombstone]
    )
    problems = ("is not JSON", "no field 'id'", "has no key", "the limit is 2000")
    for letter, problem in zip(written.dead_letters, problems, strict=True):
        assert problem in letter.reason
    found = clients.committed(kafka.servers, topic)
    assert [(one.key(), one.value() and json.loads(one.value())) for one in found] == [
        (b"a", {"id": "a"}),
        (b"9223372036854775807", {"id": 2**63 - 1, "price": "1.50"}),
        (b"a", None),
    ]


@pytest.mark.long
def test_a_batch_larger_than_the_topics_message_limit_is_written(kafka, tmp_path):
    topic, config = new_topic(kafka, 1, {"max.message.bytes": "2000"})
    assert not write_sink(KafkaSink, config, tmp_path, [{"text": "x" * 900}] * 50).dead_letters
    assert len(clients.committed(kafka.servers, topic)) == 50


@pytest.mark.long
def test_keys_are_partitioned_as_by_the_java_producer(kafka, tmp_path):
    hashes = {b"21": -973932308, b"foobar": -790332482, b"abc": 479470107}  # Java's murmur2
    topic, config = new_topic(kafka, 7)
    write_sink(KafkaSink, config, tmp_path, [Record({}, key=key) for key in hashes])
    with Sidecar(tmp_path) as sidecar:
        reader = sidecar.start(KafkaSource, {"brokers": kafka.servers, "topic": topic}).open()
        records = reader.read(3).records
    partitions = {step.rows: int(step.partition) for step in reversed(reader.steps)}
    found = {one.key: partitions[number + 1] for number, one in enumerate(records)}
    assert found == {key: (code & 0x7FFFFFFF) % 7 for key, code in hashes.items()}


@pytest.mark.long
@pytest.mark.timeout(200)
def test_records_wait_for_a_topic_that_is_missing_or_deleted(kafka, tmp_path):
    topic, config = new_topic(kafka)
    with pytest.raises(Waiting, match="has no topic missing"):
        write_sink(KafkaSink, config | {"topic": "missing"}, tmp_path, [{}])
    with Sidecar(tmp_path, timeout=120) as sidecar:
        stage = sidecar.start(KafkaSink, config)
        stage.write([{}])
        clients.delete_topic(kafka.servers, topic)
        with pytest.raises(Waiting):
            stage.write([{}], first=1)


@pytest.mark.long
def test_raw_payloads_keep_their_bytes_and_metadata(kafka, tmp_path):
    topic, config = new_topic(kafka)
    at = datetime.now(UTC).replace(microsecond=0)
    like_arrow = Record(b"\xff" * 9, key=b"\0", headers={"h": "é"}, event_time=at)
    assert not write_sink(
        KafkaSink, config | {"format": "raw"}, tmp_path, [like_arrow, b""]
    ).dead_letters
    first, second = clients.committed(kafka.servers, topic)
    assert (first.value(), first.key(), first.headers()) == (
        b"\xff" * 9,
        b"\0",
        [("h", "é".encode())],
    )
    assert (first.timestamp()[1], second.value()) == (at.timestamp() * 1000, b"")
