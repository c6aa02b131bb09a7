"""The traps of JetStream, against a real server."""

import json
import socket
import sys
import time
from datetime import UTC, datetime

import pytest
from harness.servers.certificates import self_signed
from harness.servers.nats import PASSWORD, USERS, nats_server

from conveyor_connectors.nats.sink import NatsSink
from conveyor_connectors.nats.source import NatsSource
from conveyor_connectors.testing import Stopped, Waiting
from conveyor_connectors.testing.background import wait_until
from conveyor_sdk import Record
from conveyor_sdk.record import PAYLOAD_BYTES_MAX

pytestmark = [pytest.mark.long, pytest.mark.servers]


@pytest.fixture
def config(nats, name):
    return nats.login | {"stream": name}


@pytest.fixture
def add(nats, name):
    return lambda *numbers, to="a": nats.publish(f"{name}.{to}", [b"[%d]" % n for n in numbers])


@pytest.fixture
def read(sidecar, config):
    def read(resume=None, **more):
        return sidecar.start(NatsSource, config | {"watch": "false"} | more).open(resume).read()

    return read


def test_removed_messages_stop_the_source_unless_it_may_skip(nats, name, add, read):
    nats.create(name, max_msgs=2)
    position = read().positions
    add(1, 2, 3)
    with pytest.raises(Stopped, match=r"removed messages 1 to 1 .*conveyor seek"):
        read(position)
    assert read(position, trimmed="skip").rows == read().rows == [[2], [3]]
    wait_until(lambda: not nats.state(name)["consumer_count"], "consumers to be deleted", 60)


def test_a_purge_overtakes_a_running_source(nats, name, add, sidecar, config):
    nats.create(name)
    add(*range(30_000))
    reader = sidecar.start(NatsSource, config).open()
    reader.read(1)
    nats.api(f"STREAM.PURGE.{name}", keep=1)
    with pytest.raises(Stopped, match="to 29999 of the stream"):
        reader.read(30_000)


@pytest.mark.parametrize("later", [(), (7, 8, 9)])
def test_a_reset_stream_stops_the_source(nats, name, add, read, later):
    nats.create(name)
    add(1, 2)
    position = read().positions
    nats.api(f"STREAM.DELETE.{name}")
    with pytest.raises(Waiting, match="has no stream"):
        read(position)
    nats.create(name)
    add(*later)
    with pytest.raises(Stopped, match="recreated or reset"):
        read(position)


def test_a_filtered_source_advances_past_other_subjects(nats, name, add, read):
    nats.create(name, max_msgs=3)
    add(1)
    add(2, 3, to="b")
    first = read(subject=f"{name}.a")
    add(4, 5, 6)
    assert first.rows + read(first.positions, subject=f"{name}.a").rows == [[1], [4], [5], [6]]


def test_start(nats, name, add, read):
    nats.create(name)
    add(1)
    latest, now = read(start="latest"), datetime.now(UTC).isoformat()
    assert latest.rows == read(start=now).rows == []
    add(2)
    assert read(latest.positions, start="latest").rows == read(start=now).rows == [[2]]


def test_large_messages_span_several_pulls(nats, name, read):
    nats.create(name)
    payloads = [b"x%d" % n + bytes(900_000) for n in range(25)]
    nats.publish(f"{name}.a", payloads)
    assert read(format="raw").rows == payloads


def test_invalid_subjects_and_headers_do_not_stall_the_source(nats, name, sidecar, config):
    nats.create(name)
    login = json.dumps({"user": "conveyor", "pass": PASSWORD, "headers": True}).encode()
    with socket.create_connection(("127.0.0.1", nats.port)) as producer:
        producer.sendall(b"CONNECT %s\r\n" % login)
        for block in (b"NATS/1.0\r\nStatus: 404\r\na: \xc3\xa9\r\na: \xff\r\n\r\n", b"x"):
            parts = name.encode(), len(block), len(block) + 2, block
            producer.sendall(b"HPUB %s.\xff %d %d\r\n%s{}\r\n" % parts)
        first, _ = sidecar.start(NatsSource, config).open().read(2).records
    assert first.key == name.encode() + b".\xff"
    assert (first.headers["a"], first.headers["Status"]) == ("é, \\xff", "404")


def test_a_work_queue_keeps_messages_until_their_records_are_done(
    nats, name, add, read, sidecar, config
):
    nats.create(name, retention="workqueue")
    add(1, 2, 3)
    with pytest.raises(Waiting, match=r"workqueue retention.*set consumer"):
        read()
    stage = sidecar.start(NatsSource, config | {"consumer": "c"})
    old = stage.open()
    old.read(3)
    old.close()
    add(4)
    reopened = stage.open(old.result.positions, committed={})
    assert reopened.read(1).rows == [[4]]
    reopened.close()
    stage.stop()
    stage = sidecar.start(NatsSource, config | {"consumer": "c"})
    new = stage.open(old.result.positions, committed={})
    assert new.read(4).rows == [[1], [2], [3], [4]]
    new.commit(old.result.positions)
    new.commit(new.steps[0].positions)
    new.close()
    stage.stop()
    rows = sidecar.start(NatsSource, config | {"consumer": "c"}).open().read(3).rows
    assert rows == [[2], [3], [4]]


def test_a_message_too_large_for_a_record_stays_in_the_queue(sidecar):
    with nats_server(f"{USERS}\nmax_payload: 32MB") as server:
        server.create("s", retention="workqueue")
        server.publish("s.a", [bytes(PAYLOAD_BYTES_MAX + 1), b"next"])
        config = server.login | {"stream": "s", "consumer": "c", "format": "raw"}
        stage = sidecar.start(NatsSource, config)
        with pytest.raises(Waiting, match="message 1 of s exceeds"):
            stage.open().read(1)
        server.api("STREAM.MSG.DELETE.s", seq=1)
        assert stage.open().read(1).rows == [b"next"]


def create_consumer(nats, name, **settings):
    settings = {"durable_name": "c", "ack_policy": "explicit"} | settings
    nats.api(f"CONSUMER.DURABLE.CREATE.{name}.c", stream_name=name, config=settings)


def test_a_slow_pipeline_causes_no_redeliveries(nats, name, add, sidecar, config):
    nats.create(name, retention="interest")
    create_consumer(nats, name, ack_wait=6 * 10**9, max_batch=2)
    add(1, 2, 3)
    reader = sidecar.start(NatsSource, config | {"consumer": "c"}).open()
    reader.read(3)
    time.sleep(8)
    add(4)
    assert reader.read(4).rows == [[1], [2], [3], [4]]
    reader.commit()
    wait_until(lambda: not nats.state(name)["messages"], "the acknowledgements", 60)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"headers_only": True}, "only headers"),
        ({"ack_policy": "all"}, "explicit"),
        ({"max_deliver": 2}, "abandons"),
    ],
)
def test_check_reports_a_consumer_that_loses_data(nats, name, sidecar, config, settings, message):
    nats.create(name)
    create_consumer(nats, name, **settings)
    assert message in sidecar.check(NatsSource, config | {"consumer": "c"})[-1].message


def test_only_redeliveries_are_deduplicated(nats, name, sidecar):
    nats.create(name)
    record = Record(
        {"to": "eu"}, headers={"h": "x", "Nats-Msg-Id": "1", "Nats-Expected-Stream": "z"}
    )
    for stage in ("one", "one", "two"):
        config = nats.login | {"subject": name + ".{to}"}
        sidecar.start(NatsSink, config, name=stage).write([record, record], first=0)
    stored = [(one.subject, one.headers["h"]) for one in nats.messages(name)]
    assert stored == [(f"{name}.eu", "x")] * 4


def test_records_that_nats_cannot_store_are_dead_letters(nats, name, sidecar):
    nats.create(name, max_msg_size=100_000)
    bad = {
        "is not JSON": b"{",
        "needs a string or integer": {},
        "cannot contain": {"to": "a.b"},
        "exceeds 3072": {"to": "a" * 5000},
        "exceeds maximum": {"to": 1, "x": "a" * 100_000},
        "max_payload": {"to": 1, "x": "a" * (2**20 - 30)},
        "one line": Record({"to": 1}, headers={"h": "a\r\nb"}),
        "header size": Record({"to": 1}, headers={"h": "a" * 70_000}),
    }
    stage = sidecar.start(NatsSink, nats.login | {"subject": name + ".{to}"})
    for _ in range(2):  # A rejected message must not count as a duplicate.
        letters = stage.write([*bad.values(), {"to": 1}], first=0).dead_letters
        for reason, letter in zip(bad, letters, strict=True):
            assert reason in letter.reason
    assert nats.state(name)["messages"] == 1


def test_records_wait_for_a_missing_or_full_stream(nats, name, add, sidecar):
    config = nats.login | {"subject": f"{name}.a"}
    stage = sidecar.start(NatsSink, config)
    assert sidecar.check(NatsSink, config)[0].message == "no stream stores it"
    with pytest.raises(Waiting, match="no NATS stream stores"):
        stage.write([b"2"], first=0)
    nats.create(name, max_msgs=1, discard="new")
    add(1)
    with pytest.raises(Waiting, match="maximum messages"):
        stage.write([b"2"], first=0)
    nats.api(f"STREAM.PURGE.{name}")
    stage.write([b"2"], first=0)
    assert [one.data for one in nats.messages(name)] == [b"2"]


def test_a_missing_permission_is_named(nats, name, read):
    nats.create(name)
    with pytest.raises(Waiting, match=r"(?i)consumer\.create.*allow that subject"):
        read(username="viewer")


def login_result(sidecar, server, **config):
    config = {"url": server.login["url"], "stream": "s"} | config
    return sidecar.check(NatsSource, config)[0].message


def test_mutual_tls_with_a_token(nats, sidecar, tmp_path):
    certificate, key = self_signed(tmp_path)
    files = f'cert_file: "{certificate}", ca_file: "{certificate}", key_file: "{key}"'
    pem = certificate.read_text()
    tls = {"ca": pem, "certificate": pem, "privateKey": key.read_text()}
    with nats_server(
        f"tls {{{files}, verify: true, timeout: 60}}\nauthorization {{token: abc}}"
    ) as server:
        assert "certificate verify failed" in login_result(sidecar, server, tls="true")
        assert "TLS settings" in login_result(sidecar, server, ca=pem, token="abc")
        assert "Authorization Violation" in login_result(sidecar, server, **tls, token="wrong")
        urls = f"tls://127.0.0.1:{nats.port},tls://localhost:{server.port}"
        assert "has no stream" in login_result(sidecar, server, **tls, token="abc", url=urls)
    assert "TLS settings" in login_result(sidecar, nats, **nats.login, tls="true")


def test_credentials_name_their_missing_package(nats, sidecar, monkeypatch):
    monkeypatch.setitem(sys.modules, "nkeys", None)
    assert "pip install nkeys" in login_result(sidecar, nats, credentials="x")


def test_a_consumer_with_a_delivery_limit_is_not_read(nats, name, add, sidecar, config):
    nats.create(name)
    create_consumer(nats, name, max_deliver=2)
    add(1)
    with pytest.raises(Waiting, match="set its max_deliver to -1"):
        sidecar.start(NatsSource, config | {"consumer": "c"}).open().read(1)


def test_a_malformed_message_too_large_for_a_dead_letter_stays_in_the_queue(sidecar):
    with nats_server(f"{USERS}\nmax_payload: 8MB") as server:
        server.create("Q", retention="workqueue")
        server.publish("Q.a", [b"x" * (PAYLOAD_BYTES_MAX + 1), b"1"])
        reader = sidecar.start(NatsSource, server.login | {"stream": "Q", "consumer": "c"}).open()
        with pytest.raises(Waiting, match="message 1 of Q exceeds"):
            reader.read(1)
