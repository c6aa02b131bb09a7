"""The `kafka` source against a real broker."""

from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, admin
from harness.servers import kafka_clients as clients
from harness.servers.kafka_security import PASSWORD

from conveyor_connectors.kafka import group
from conveyor_connectors.kafka.source import KafkaSource
from conveyor_connectors.testing import Sidecar, Waiting, read_source
from conveyor_sdk.positions.log_offsets import time_position

NOW = datetime.now(UTC).replace(microsecond=0)
NOW_MS = int(NOW.timestamp()) * 1000


def new_topic(kafka, partitions=1):
    topic = clients.make_topic(kafka.servers, clients.unique("orders"), partitions)
    return topic, {"brokers": kafka.servers, "topic": topic, "group": topic, "watch": "false"}


@pytest.mark.long
def test_a_corrupt_message_is_one_dead_letter_and_a_tombstone_is_marked(kafka, tmp_path):
    topic, config = new_topic(kafka)
    values = [b'{"n":1}', b"\xff{", None, b"", b'{"n":2}', None]
    clients.produce(kafka.servers, topic, values, key=b"\xff\0", headers={"h": "v"})
    found = read_source(KafkaSource, config, tmp_path)
    assert found.rows == [{"n": 1}, b"", {"n": 2}, b""]
    assert {one.key for one in found.records} == {b"\xff\0"}
    assert dict(found.records[1].headers) == {"h": "v", "conveyor-tombstone": "true"}
    assert [one.payload for one in found.dead_letters] == [b"\xff{", b""]
    assert f"offset 1 of {topic}, partition 0, is not JSON" in found.dead_letters[0].reason
    raw = read_source(KafkaSource, config | {"format": "raw", "tombstones": "skip"}, tmp_path)
    assert [one.payload for one in raw.records] == [one for one in values if one is not None]
    assert raw.positions["0"].startswith((6).to_bytes(8, "big") + b"#log:kafka:")


@pytest.mark.long
def test_a_field_can_be_the_event_time(kafka, tmp_path):
    topic, config = new_topic(kafka)
    values = [b' {"seen": "1970-01-01T01:01:00+01:00"}', b'{"seen": 61}', b'{"seen": null}', None]
    clients.produce(kafka.servers, topic, values, timestamp=NOW_MS)
    found = read_source(KafkaSource, config | {"eventTime": "seen"}, tmp_path)
    assert [one.event_time.seconds for one in found.records] == [60, 61, NOW.timestamp()]
    (letter,) = found.dead_letters
    assert letter.payload == values[2]
    assert "the event time 'seen'" in letter.reason


@pytest.mark.long
def test_it_starts_at_a_time_and_seeks_to_one(kafka, tmp_path):
    topic, config = new_topic(kafka, 2)
    for age in (30, 20, 10):
        clients.produce(kafka.servers, topic, [age], timestamp=NOW_MS - age * 1000)
    clients.produce(kafka.servers, topic, [40], timestamp=NOW_MS - 40_000, partition=1)
    config["start"] = (NOW - timedelta(seconds=20)).isoformat()
    found = read_source(KafkaSource, config, tmp_path)
    assert found.rows == [20, 10]
    assert found.positions["1"].startswith((1).to_bytes(8, "big") + b"#log:kafka:")
    sought = dict.fromkeys("01", time_position(NOW_MS - 19_999))
    found = read_source(KafkaSource, config, tmp_path, resume=sought)
    assert found.rows == [10]
    assert all(b"#log:kafka:" in one for one in found.positions.values())
    with Sidecar(tmp_path) as sidecar:
        rows = sidecar.start(KafkaSource, config).open(seek=True).read().rows
    assert sorted(rows) == [10, 20, 30, 40]


@pytest.mark.long
def test_latest_loses_nothing_in_empty_or_new_partitions(kafka, tmp_path):
    topic, config = new_topic(kafka, 2)
    config["start"] = "latest"
    clients.produce(kafka.servers, topic, [0])
    assert read_source(KafkaSource, config, tmp_path).rows == []
    client = clients.administrator(kafka.servers)
    client.create_partitions([admin.NewPartitions(topic, 3)])[topic].result()
    clients.wait_for(lambda: clients.offsets(kafka.servers, topic, 2), "the partition")
    for partition in range(3):
        clients.produce(kafka.servers, topic, [partition + 1], partition=partition)
    assert sorted(read_source(KafkaSource, config, tmp_path).rows) == [1, 2, 3]


@pytest.mark.long
def test_the_group_is_refreshed_while_idle_and_never_resumed_from(kafka, tmp_path, monkeypatch):
    monkeypatch.setattr(group, "REPEAT_S", 0.2)
    topic, config = new_topic(kafka)
    clients.produce(kafka.servers, topic, range(3))
    client = clients.administrator(kafka.servers)

    def is_committed():
        asked = client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)])
        return [one.offset for one in asked[topic].result().topic_partitions] == [3]

    with Sidecar(tmp_path) as sidecar:
        reader = sidecar.start(KafkaSource, config | {"watch": "true"}).open()
        reader.read(3)
        reader.commit()
        clients.wait_for(is_committed, "the commit")
        client.delete_consumer_groups([topic])[topic].result()
        clients.wait_for(is_committed, "the repeated commit")
    assert read_source(KafkaSource, config, tmp_path).rows == [0, 1, 2]


@pytest.mark.long
def test_tls_and_acls_are_checked(kafka, tmp_path):
    topic, config = new_topic(kafka)
    clients.produce(kafka.servers, topic, [1])
    config |= {"brokers": kafka.tls_servers, "username": "checker", "password": PASSWORD}
    trusting = config | {"ca": kafka.authority.read_text()}
    with Sidecar(tmp_path) as sidecar:

        def statuses(config):
            return [one.status for one in sidecar.check(KafkaSource, config)]

        (untrusted,) = sidecar.check(KafkaSource, config | {"tls": "true"})
        assert "certificate verify failed" in untrusted.message
        assert statuses(trusting) == ["ok", "error", "warning"]
        clients.allow(kafka.servers, "checker", "TOPIC", topic, ["DESCRIBE"])
        assert "deny Read" in sidecar.check(KafkaSource, trusting)[1].message
        clients.allow(kafka.servers, "checker", "TOPIC", topic, ["READ"])
        assert statuses(trusting | {"start": "latest"}) == ["ok", "ok", "error"]
        reader = sidecar.start(KafkaSource, trusting).open()
        assert reader.read().rows == [1]
        reader.commit()  # The group's ACL is not required.
        with pytest.raises(Waiting, match="in the group"):
            sidecar.start(KafkaSource, trusting | {"start": "latest"}).open().read()
        clients.allow(kafka.servers, "checker", "GROUP", topic, ["READ"])
        assert statuses(trusting) == ["ok", "ok", "ok"]
        assert statuses({"brokers": kafka.servers, "topic": "missing"})[1] == "error"
