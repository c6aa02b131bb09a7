"""The `rabbitmq` source and sink against a real broker."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal

import pika.data
import pytest

from conveyor_connectors.rabbitmq.sink import RabbitmqSink
from conveyor_connectors.rabbitmq.source import RabbitmqSource
from conveyor_connectors.testing import Stopped, Waiting
from conveyor_connectors.testing.background import wait_until
from conveyor_sdk import Record

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(300)]
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


@pytest.fixture
def source(rabbit, sidecar, queue):
    login = rabbit.login("reader") | {"queue": queue}
    return lambda **config: sidecar.start(RabbitmqSource, login | config)


@pytest.fixture
def sink(rabbit, sidecar):
    return lambda **config: sidecar.start(RabbitmqSink, rabbit.login("writer") | config)


def remaining(rabbit, queue):
    wait_until(lambda: not rabbit.state(queue).consumer_count, "the consumer to leave", 45)
    return [json.loads(body) for *_, body in rabbit.take(queue)]


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_only_finished_messages_are_acknowledged(rabbit, source, queue, kind):
    rabbit.declare(queue, {"x-queue-type": kind})
    rabbit.publish(queue, [b"1", b"2", b"3", b"4"])
    stage = source()
    first = stage.open()
    first.read(3)
    first.close()
    second = stage.open(first.result.positions, committed={})
    assert second.read(1).rows == [4]
    second.commit(first.steps[1].positions)
    second.close()
    stage.stop()
    assert remaining(rabbit, queue) == [3, 4]


def test_after_an_acknowledgement_timeout_old_positions_acknowledge_nothing(rabbit, source, queue):
    rabbit.declare(queue, {"x-consumer-timeout": 3000})
    rabbit.publish(queue, [b"1", b"2"])
    stage = source()
    reader = stage.open()
    old = dict(reader.read(2).positions)
    with pytest.raises(Waiting, match="raise consumer_timeout"):
        reader.read(3)
    assert reader.read(4).rows == [1, 2, 1, 2]
    reader.commit(old)
    reader.close()
    stage.stop()
    assert remaining(rabbit, queue) == [1, 2]


def test_each_consumer_holds_at_most_its_prefetch(rabbit, source, queue):
    rabbit.declare(queue)
    rabbit.publish(queue, [b"1"] * 10)
    source(prefetch=3, consumers=2).open().read(6)
    assert rabbit.state(queue).message_count == 4


def test_a_deleted_queue_is_reported_and_read_again_once_it_exists(rabbit, source, queue):
    reader = source().open()
    with pytest.raises(Waiting, match=r"no queue .* create it"):
        reader.read(1)
    for count in (1, 2):
        rabbit.declare(queue)
        rabbit.publish(queue, [b"1"])
        reader.read(count)
        with rabbit.channel() as channel:
            channel.queue_delete(queue)
        with pytest.raises(Waiting, match=r"was deleted|no queue"):
            reader.read(3)


def test_a_stream_is_rejected(rabbit, source, queue):
    rabbit.declare(queue, {"x-queue-type": "stream"})
    reader = source().open()
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(reader.read, 1)
        while not reading.done():
            rabbit.publish(queue, [b"1"])
    with pytest.raises(Stopped, match="classic or quorum"):
        reading.result()


def test_awkward_headers_and_timestamps_do_not_block_the_queue(rabbit, source, queue, monkeypatch):
    rabbit.declare(queue)
    headers = {b"\xff": b"\xfe", "n": 128, "x": [{"at": NOON, "d": Decimal("1.5"), "no": None}]}
    rabbit.publish(queue, [b"1"], headers=headers, timestamp=int(NOON.timestamp()) * 1000)
    monkeypatch.setattr(pika.data.calendar, "timegm", lambda _: 2**62)
    rabbit.publish(queue, [b"2"], headers={"at": NOON}, timestamp=2**64 - 1, message_id=b"\x80")
    first, second = source().open().read(2).records
    assert dict(first.headers) == {
        "\\xff": "\\xfe",
        "n": "128",
        "x": '[{"at": "2026-01-31T12:00:00+00:00", "d": "1.5", "no": null}]',
        "conveyor-rabbitmq-routing-key": queue,
    }
    assert first.event_time.ToDatetime(UTC) == NOON
    assert (second.headers["at"], second.HasField("event_time")) == (str(2**62), False)


def test_an_unroutable_record_is_not_written(rabbit, sink, queue):
    rabbit.declare(queue)
    target = {"exchange": "amq.topic", "routingKey": queue + ".{to}"}
    record = Record({"to": "eu"}, type="order", headers={"a": "b", "CC": "c"}, event_time=NOON)
    delivery = sink(**target).delivery([record])
    with pytest.raises(Waiting, match="has no binding"):
        delivery.run()
    with rabbit.channel() as channel:
        channel.queue_bind(queue, "amq.topic", f"{queue}.eu")
    delivery.run()
    ((_, sent, _),) = rabbit.take(queue)
    assert (sent.delivery_mode, sent.type, sent.headers) == (2, "order", {"a": "b"})
    assert sent.timestamp == NOON.timestamp()
    result = sink(**target, unroutable="reject").write([{"to": "us"}, {"to": "eu"}])
    assert [json.loads(one.payload) for one in result.dead_letters] == [{"to": "us"}]
    assert remaining(rabbit, queue) == [{"to": "eu"}]


def finished(delivery):
    def attempt():
        with suppress(Waiting):
            results.append(delivery.run())
        return results

    results = []
    wait_until(attempt, "the sink to finish", 45)
    return results[0]


def test_records_beyond_the_limits_of_the_broker_are_the_only_dead_letters(rabbit, sink, queue):
    rabbit.declare(queue)
    bad = [Record(0, headers={"h" * 256: ""}), Record(0, headers={"h": "x" * 200_000})]
    result = finished(sink(queue=queue).delivery([1, *bad, ["x" * 2**20], 2]))
    reasons = " ".join(one.reason for one in result.dead_letters)
    assert all(limit in reasons for limit in ("255 bytes", "frame_max", "max_message_size"))
    assert set(remaining(rabbit, queue)) == {1, 2}


def test_a_full_queue_makes_records_wait(rabbit, sink, queue):
    rabbit.declare(queue, {"x-max-length": 1, "x-overflow": "reject-publish"})
    delivery = sink(queue=queue).delivery([1, 2])
    with pytest.raises(Waiting, match="length limit"):
        delivery.run()
    assert remaining(rabbit, queue) == [1]
    delivery.run()
    assert remaining(rabbit, queue) == [2]


def test_retries_during_a_resource_alarm_do_not_pile_up(rabbit, sink, queue):
    rabbit.declare(queue)
    delivery = sink(queue=queue).delivery([1])
    rabbit.control("set_vm_memory_high_watermark", "0")
    try:
        for _ in range(5):
            with pytest.raises(Waiting, match="low on memory"):
                delivery.run()
    finally:
        rabbit.control("set_vm_memory_high_watermark", "0.6")
    finished(delivery)
    assert remaining(rabbit, queue) in ([1], [1, 1])


def test_a_missing_permission_is_named(rabbit, source, sink, queue):
    rabbit.declare(queue)
    with pytest.raises(Waiting, match="set_permissions"):
        source(username="writer").open().read(1)
    with pytest.raises(Waiting, match="set_permissions"):
        sink(queue=queue, username="reader").write([1])


def test_tls_with_a_password_and_with_a_certificate(rabbit, sidecar, sink, queue):
    rabbit.declare(queue)
    tls = {"url": f"amqps://localhost:{rabbit.tls_port}", "queue": queue}
    with pytest.raises(Waiting, match=r"certificate verify failed.*check ca"):
        sink(**tls).write([1])
    tls["ca"] = rabbit.ca.read_text()
    sink(**tls).write([2])
    tls |= {"certificate": rabbit.certificate_of("reader"), "privateKey": rabbit.key.read_text()}
    assert sidecar.start(RabbitmqSource, tls).open().read(1).rows == [2]


def test_check_names_what_is_wrong(rabbit, sidecar):
    config = rabbit.login("writer") | {"exchange": "missing"}
    for change, expected in [
        ({}, "no exchange 'missing'"),
        ({"password": "incorrect"}, "check username and password"),
        ({"url": config["url"] + "/other"}, "check the virtual host"),
    ]:
        finding = sidecar.check(RabbitmqSink, config | change)[-1]
        assert finding.status == "error" and expected in finding.message


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_check_tests_permissions_and_leaves_the_queue_unchanged(rabbit, sidecar, queue, kind):
    rabbit.declare(queue, {"x-queue-type": kind})
    with rabbit.channel() as channel:
        channel.queue_bind(queue, "amq.fanout")
    rabbit.publish(queue, [b"1"])
    for connector, target, allowed in [
        (RabbitmqSource, {"queue": queue}, "reader"),
        (RabbitmqSink, {"queue": queue}, "writer"),
        (RabbitmqSink, {"exchange": "amq.fanout"}, "writer"),
    ]:
        for user in ("reader", "writer"):
            finding = sidecar.check(connector, rabbit.login(user) | target)[-1]
            assert ("granted" if user == allowed else "ACCESS_REFUSED") in finding.message
    assert [(method.redelivered, body) for method, _, body in rabbit.take(queue)] == [(False, b"1")]
