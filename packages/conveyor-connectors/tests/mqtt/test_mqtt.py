"""The `mqtt` source and sink against Mosquitto."""

import signal

import pytest
from harness.servers.mosquitto import mosquitto

from conveyor_connectors.mqtt.sink import MqttSink
from conveyor_connectors.mqtt.source import MqttSource
from conveyor_connectors.testing import Waiting
from conveyor_sdk import Record

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(300)]
both_protocols = pytest.mark.parametrize("protocol", ["5", "3.1.1"])


@pytest.fixture
def source(broker, sidecar):
    """Starts a source whose session already exists."""
    broker.queued("session", "in/#")
    login = broker.login("reader") | {"topics": "in/#", "clientId": "session"}
    return lambda **config: sidecar.start(MqttSource, login | config)


def finish(stage, reader, positions=None):
    reader.commit(positions)
    reader.close()
    stage.stop()


def remaining(broker):
    return [one.payload for one in broker.queued("session", "in/#")]


@both_protocols
def test_only_finished_messages_are_acknowledged(broker, source, protocol):
    broker.publish("in/a", [b"1", b"2", b"3"], qos=2)
    stage = source(protocol=protocol)
    reader = stage.open()
    reader.read(3)
    finish(stage, reader, reader.steps[0].positions)
    assert remaining(broker) == [b"2", b"3"]


def test_after_an_eviction_old_positions_acknowledge_nothing(broker, source):
    broker.publish("in/a", [b"1"])
    stage = source()
    reader = stage.open()
    old = dict(reader.read(1).positions)
    assert remaining(broker) == [b"1"]
    with pytest.raises(Waiting, match="no other client has the ID session"):
        reader.read(2)
    assert reader.read(2).rows == [1, 1]
    finish(stage, reader, old)
    assert remaining(broker) == [b"1"]


def test_each_stage_keeps_its_own_session_and_gets_a_retained_message_once(broker, sidecar):
    config = broker.login("reader") | {"topics": "in/+"}
    broker.publish("in/a", [b"1"], retain=True)
    for expected in ([1], [2, 3]):
        stages = [sidecar.start(MqttSource, config, name=name) for name in "ab"]
        readers = [stage.open() for stage in stages]
        assert [reader.read(1).rows for reader in readers] == [expected[:1]] * 2
        assert {one.status for one in sidecar.check(MqttSource, config)} == {"ok"}
        broker.publish("in/a", [b"%d" % number for number in expected[1:]])
        for stage, reader in zip(stages, readers, strict=True):
            assert reader.read(len(expected)).rows == expected
            finish(stage, reader)
        broker.publish("in/a", [b"2"])


@both_protocols
def test_retained_messages_can_be_left_out(broker, source, protocol):
    broker.publish("new", [b"0"], retain=True)
    broker.publish("in/a", [b"1"])
    reader = source(topics=["in/#", "new"], retained="false", protocol=protocol).open()
    reader.read(1)
    broker.publish("new", [b"2"], retain=True)
    assert reader.read(2).rows == [1, 2]


def test_changed_topics_apply_to_an_existing_session(broker, source, caplog):
    broker.publish("in/a", [b"1"])
    broker.publish("new", [b"2"], retain=True)
    stage = source(topics=["new", "$share/group/shared/+"])
    reader = stage.open()
    assert reader.read(1).records[0].headers["conveyor-mqtt-retained"] == "true"
    broker.publish("shared/a", [b"3"])
    assert reader.read(2).rows == [2, 3]
    finish(stage, reader)
    assert not remaining(broker) and "earlier subscriptions" in caplog.text


def test_a_lost_session_is_reported_and_subscribed_again(broker, source, caplog):
    broker.publish("in/a", [b"1"])
    reader = source().open()
    reader.read(1)
    broker.process.stop(signal.SIGKILL)
    with pytest.raises(Waiting):
        reader.read(2)
    broker.process.start()
    broker.publish("in/a", [b"2"], retain=True)
    assert reader.read(2).rows == [1, 2]
    assert "the broker has no session" in caplog.text


def test_qos_0_passes_through_a_small_window(broker, source, caplog):
    broker.publish("in/a", [b"0"])
    reader = source(prefetch=3).open()
    reader.read(1)
    broker.publish("in/a", [b"%d" % number for number in range(1, 40)], qos=0)
    for count in range(2, 41):
        reader.read(count)
        reader.commit()
    assert reader.result.rows == list(range(40))
    assert caplog.text.count("published with QoS 0") == 1


def test_a_message_that_is_too_large_stays_unless_it_may_be_truncated(broker, source):
    broker.publish("in/a", [b"1", b"x" * 5_000_000, b"2"])
    stage = source(format="raw")
    reader = stage.open()
    for _ in range(2):
        with pytest.raises(Waiting, match=r"5000000 bytes.*oversize: truncate"):
            reader.read(2)
    finish(stage, reader)
    result = source(oversize="truncate").open().read(2)
    assert (result.rows, result.dead_letters[0].payload) == ([2], b"x" * 65536)


@both_protocols
def test_bytes_and_headers_pass_through_mutual_tls(broker, sidecar, source, protocol):
    tls = {"url": f"mqtts://localhost:{broker.tls_port}", "protocol": protocol, "format": "raw"}
    with pytest.raises(Waiting, match="certificate verify failed"):
        source(**tls).open().read(1)
    tls["ca"] = broker.ca.read_text()
    with pytest.raises(Waiting, match="certificate"):
        source(**tls).open().read(1)
    tls |= {"certificate": tls["ca"], "privateKey": broker.key.read_text()}
    payloads = [b"", b"\xff" * 3_000_000, b"\0"]
    sink = sidecar.start(MqttSink, broker.login("writer") | tls | {"topic": "in/é"})
    sink.write([Record(payload, headers={"a": "ü"}) for payload in payloads])
    records = source(**tls).open().read(3).records
    assert [one.payload for one in records] == payloads
    assert records[0].key.decode() == records[0].headers["conveyor-mqtt-topic"] == "in/é"
    assert records[0].headers.get("a") == {"5": "ü"}.get(protocol)


def test_a_denied_message_is_not_written(broker, sidecar):
    with pytest.raises(Waiting, match="Not authorized; check the user's ACL"):
        sidecar.start(MqttSink, broker.login("reader") | {"topic": "in/a"}).write([1])


@pytest.mark.parametrize(
    ("limit", "config"),
    [("max_packet_size", {}), ("message_size_limit", {"maxPayloadSize": "1000B"})],
)
def test_records_that_the_broker_cannot_take_are_the_only_dead_letters(sidecar, limit, config):
    with mosquitto(f"{limit} 1000") as broker:
        remaining(broker)
        bad = [
            {"to": "#"},
            {},
            {"to": "a", "x": "x" * 1000},
            Record({"to": 1}, headers={"a": "\n"}),
        ]
        sink = sidecar.start(MqttSink, broker.login("writer") | {"topic": "in/{to}"} | config)
        assert len(sink.write([{"to": "a"}, *bad, {"to": 7}]).dead_letters) == len(bad)
        assert [one.topic for one in broker.queued("session", "in/#")] == ["in/a", "in/7"]


def test_a_broker_without_qos_1_is_reported(sidecar):
    with mosquitto("max_qos 0") as broker:
        (finding,) = sidecar.check(MqttSource, broker.login("reader") | {"topics": "a"})
        assert "does not grant QoS 1" in finding.message
