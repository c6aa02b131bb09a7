"""The `kafka` source and sink with a real schema registry."""

import json
from contextlib import closing
from urllib.parse import quote

import pytest
from harness.servers import kafka_clients as clients

from conveyor_connectors.kafka.sink import KafkaSink
from conveyor_connectors.kafka.source import KafkaSource
from conveyor_connectors.testing import Sidecar, Waiting, read_source, write_sink
from conveyor_connectors.testing.relay import Relay

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def record(name, **fields):
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": listed}


def framed(schema_id, data):
    return b"\0" + schema_id.to_bytes(4, "big") + data


@pytest.fixture
def topic(kafka):
    return clients.make_topic(kafka.servers, clients.unique("orders"))


@pytest.fixture
def config(kafka, schema_registry, topic):
    url = schema_registry.url
    return {"brokers": kafka.servers, "topic": topic, "format": "avro", "registry": {"url": url}}


def read(config, directory):
    return read_source(KafkaSource, config | {"watch": "false"}, directory)


def write(config, directory, items, first=0):
    config = config | {"dedupTopic": f"{config['topic']}-written"}
    return write_sink(KafkaSink, config, directory, items, first=first)


def test_avro_with_references_versions_keys_and_corrupt_messages(
    kafka, schema_registry, topic, config, tmp_path
):
    price = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    schema_registry.register(f"{topic}-money", record("shop.Money", amount=price))
    old = schema_registry.register(f"{topic}-value", record("shop.Order", price=["null", price]))
    new = schema_registry.register(
        f"{topic}-value",
        record("shop.Order", total="shop.Money"),
        **{"shop.Money": f"{topic}-money"},
    )
    key = framed(schema_registry.register(f"{topic}-key", '"string"'), b"\x02k")
    other = schema_registry.register(
        f"{topic}-other", 'syntax = "proto3"; message A {}', "PROTOBUF"
    )
    bad = [b"{}", framed(old, b"\x02"), framed(2**31 - 1, b""), framed(other, b"\0")]
    good = [framed(old, b"\x02\x04\x04\xe2"), framed(new, b"\x02\x01")]
    clients.produce(kafka.servers, topic, [good[0], *bad, good[1], None], key=key)
    found = read(config | {"keyFormat": "avro"}, tmp_path)
    assert found.rows == [{"price": "12.50"}, {"total": {"amount": "0.01"}}, b""]
    assert {one.key for one in found.records} == {b"k"}
    assert json.loads(found.records[0].headers["conveyor-columns"]) == {"price": "decimal(9,2)"}
    assert [one.payload for one in found.dead_letters] == bad
    problems = ("zero byte", "does not fit", "which is not in", "which is protobuf")
    for letter, problem in zip(found.dead_letters, problems, strict=True):
        assert problem in letter.reason
    written = write(config, tmp_path, [{"total": {"amount": "0.01"}}, {"price": "1"}])
    assert "total: the field is missing" in written.dead_letters[0].reason
    write(config | {"version": "1"}, tmp_path, [{"price": 12.5}], first=2)
    assert [one.value() for one in clients.committed(kafka.servers, topic)[-2:]] == good[::-1]


def test_protobuf_with_a_reference_whose_subject_has_a_slash(
    kafka, schema_registry, topic, config, tmp_path
):
    money = 'syntax = "proto3"; package common; message Money { int64 cents = 1; }'
    order = """syntax = "proto3"; package shop; import "common/money.proto";
        message Unused {} message Order { common.Money total = 1; }"""
    subject = f"{topic}/money.proto"
    schema_registry.register(quote(subject, safe=""), money, "PROTOBUF")
    schema_id = schema_registry.register(
        f"{topic}-value", order, "PROTOBUF", **{"common/money.proto": subject}
    )
    config["format"] = "protobuf"
    assert not write(
        config | {"message": "Order"}, tmp_path, [{"total": {"cents": 5}}]
    ).dead_letters
    (message,) = clients.committed(kafka.servers, topic)
    assert message.value() == framed(schema_id, b"\x02\x02\x0a\x02\x08\x05")
    assert read(config, tmp_path).rows == [{"total": {"cents": 5}}]


@pytest.mark.parametrize(
    ("kind", "schema"),
    [
        ("avro", json.dumps(record("Row", n="int"))),
        ("protobuf", 'syntax = "proto3"; message Row { int32 n = 1; }'),
        ("json", '{"type": "object", "properties": {"n": {"type": "integer"}}}'),
    ],
    ids=["avro", "protobuf", "json"],
)
def test_a_schema_is_registered_only_on_request(
    kafka, schema_registry, config, tmp_path, *, kind, schema
):
    config["format"], subject = kind, f"{config['topic']}-value"
    asking = config | {"schema": schema, "register": "true"}
    for unasked in (config, config | {"schema": schema}):
        with pytest.raises(Waiting, match=f"does not have .* for the subject {subject}"):
            write(unasked, tmp_path, [{"n": 1}])
    with Sidecar(tmp_path) as sidecar:
        statuses = [sidecar.check(KafkaSink, one)[-1].status for one in (config, asking)]
    assert statuses == ["error", "ok"]
    assert subject not in schema_registry.request("/subjects")
    for number, chosen in enumerate((asking, config | {"schema": schema}, config)):
        write(chosen, tmp_path, [{"n": number}], first=number)
    assert schema_registry.request(f"/subjects/{subject}/versions") == [1]
    assert all(one.value()[0] == 0 for one in clients.committed(kafka.servers, config["topic"]))
    assert read(config, tmp_path).rows == [{"n": 0}, {"n": 1}, {"n": 2}]


def test_records_wait_for_an_absent_registry_or_a_wrong_url(
    kafka, schema_registry, topic, config, tmp_path
):
    schema_id = schema_registry.register(f"{topic}-value", record("Row", n="long"))
    clients.produce(kafka.servers, topic, [framed(schema_id, b"\x02")])
    wrong = config | {"registry": {"url": f"{schema_registry.url}/wrong"}}
    with pytest.raises(Waiting, match=r"check registry\.url"):
        read(wrong, tmp_path)
    relay = Relay("127.0.0.1", schema_registry.port, 30)
    url = schema_registry.url.replace(str(schema_registry.port), str(relay.port))
    config |= {"registry": {"url": url}, "watch": "false"}
    with closing(relay), Sidecar(tmp_path) as sidecar:
        relay.switch("reset")
        assert sidecar.check(KafkaSource, config)[-1].status == "error"
        reader = sidecar.start(KafkaSource, config).open()
        with pytest.raises(Waiting, match="the schema registry is unavailable"):
            reader.read()
        relay.switch("forward")
        assert (reader.read().rows, reader.result.dead_letters) == ([{"n": 1}], [])
        assert sidecar.check(KafkaSource, config)[-1].status == "ok"
