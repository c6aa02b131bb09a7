"""The `kafka` sink writes change records in Debezium's envelope."""

import base64
import json
from contextlib import suppress
from decimal import Decimal

import pytest
from harness.servers import kafka_clients as clients
from hypothesis import given
from hypothesis import strategies as st

from conveyor_connectors.kafka.debezium import Envelopes
from conveyor_connectors.kafka.debezium_types import form_of
from conveyor_connectors.kafka.settings import DebeziumSettings
from conveyor_connectors.kafka.sink import KafkaSink
from conveyor_connectors.shared.change_records import BEFORE, OMITTED, VERSION, SourceTable, version
from conveyor_connectors.testing import Sidecar, Waiting, write_sink
from conveyor_sdk import Record


def headers(op, kind="text", native="", dialect="postgres", table="t"):
    source = SourceTable(dialect, "db", "public", table, ("id",), {"id": "integer", "v": native})
    return source.headers({"id": "integer", "v": kind})[op] | {VERSION: version(1, 77)}


def messages(row, its_headers, **settings):
    envelopes = Envelopes("shop", DebeziumSettings(**settings))
    return envelopes.messages(json.dumps(row).encode(), its_headers, 5000)


@pytest.mark.parametrize(
    ("column", "value", "expected", "schema"),
    [
        (["decimal(10,2)"], "12.34", "BNI=", "Decimal"),
        (["decimal"], "-1.28", {"scale": 2, "value": "gA=="}, "VariableScaleDecimal"),
        (["date"], "1969-12-31", -1, "Date"),
        (["timestamp"], "2018-06-20T15:13:16.945104", 1529507596945104, "MicroTimestamp"),
        (["timestamp", "datetime", "mysql"], "2018-06-20T06:37:03", 1529476623000, "Timestamp"),
        (["timestamptz"], "2018-06-20T15:00+02", "2018-06-20T13:00:00.000000Z", "ZonedTimestamp"),
        (["time", "time(3) without time zone"], "00:00:01.5", 1500, "Time"),
        (["time", "time", "mysql"], "-100:00:00", -360_000_000_000, "MicroTime"),
        (["boolean", "tinyint(1)", "mysql"], True, 1, "int16"),
        (["integer", "int(10) unsigned", "mysql"], 2**32 - 1, 2**32 - 1, "int64"),
        (["text", "integer[]"], "{1,NULL}", [1, None], "array"),
        (["text", "text[]"], r'{a,"b,\"c","NULL",""}', ["a", 'b,"c', "NULL", ""], "array"),
        (["json"], "a", '"a"', "Json"),
        (["binary"], "AP8=", "AP8=", "bytes"),
        (["date", "date", "mysql"], "2024-00-00", None, "Date"),
        (["timestamp", "datetime", "mysql"], "0000-00-00 00:00:00", None, "Timestamp"),
        (["date"], None, None, "Date"),
    ],
)
def test_a_value_has_debeziums_form(column, value, expected, schema):
    message = json.loads(messages({"id": 1, "v": value}, headers("insert", *column))[0][2])
    assert message["payload"]["after"]["v"] == expected
    field = message["schema"]["fields"][1]["fields"][1]
    assert field.get("name", field["type"]).rpartition(".")[2] == schema


@given(st.integers(-(10**60), 10**60))
def test_a_decimal_keeps_every_digit(digits):
    text = form_of("decimal(65,4)", "", "mysql", "precise").convert(f"{Decimal(f'{digits}e-4'):f}")
    assert int.from_bytes(base64.b64decode(text), signed=True) == digits


@pytest.mark.parametrize(("kind", "value"), [("decimal", "NaN"), ("decimal(5,1)", "0.25")])
def test_a_value_without_a_form_is_rejected_by_name(kind, value):
    with pytest.raises(ValueError, match="column 'v'"):
        messages({"id": 1, "v": value}, headers("insert", kind))


def test_an_update_has_its_old_row_and_marks_an_omitted_value():
    more = {OMITTED: '["v"]', BEFORE: '{"id":1,"v":"old"}'}
    ((topic, key, value),) = messages({"id": 1}, headers("update", table="A b") | more)
    assert topic == "shop.public.A_b"
    assert key == (
        b'{"schema":{"type":"struct","fields":[{"type":"int32","optional":false,"field":"id"}],'
        b'"optional":false,"name":"shop.public.A_b.Key"},"payload":{"id":1}}'
    )
    payload = json.loads(value)["payload"]
    assert payload["before"] == {"id": 1, "v": "old"}
    assert payload["after"] == {"id": 1, "v": "__debezium_unavailable_value"}
    assert (payload["op"], payload["source"]["lsn"], payload["source"]["ts_ms"]) == ("u", 77, 5)


@pytest.mark.parametrize(
    ("native", "expected"),
    [
        ("character varying(9)[]", ["__debezium_unavailable_value"]),
        ("bigint[]", list(b"__debezium_unavailable_value")),
        ("uuid[]", ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]),
    ],
)
def test_an_omitted_array_has_debeziums_placeholder(native, expected):
    ((_, _, value),) = messages({"id": 1}, headers("update", "text", native) | {OMITTED: '["v"]'})
    assert json.loads(value)["payload"]["after"]["v"] == expected


@pytest.mark.parametrize("column", [("decimal(9,2)",), ("text", "real[]")])
def test_an_omitted_value_without_a_placeholder_is_rejected(column):
    with pytest.raises(ValueError, match="'v' is omitted; set REPLICA IDENTITY FULL"):
        messages({"id": 1}, headers("update", *column) | {OMITTED: '["v"]'})


@pytest.mark.long
def test_each_table_has_a_topic_and_a_delete_has_a_tombstone(kafka, tmp_path):
    prefix = clients.unique("shop")
    config = {"brokers": kafka.servers, "topic": prefix, "dedupTopic": f"{prefix}-written"}
    config |= {"envelope": "debezium", "debezium": {"schemas": False}}
    records = [Record({"id": 1}, headers=headers(op)) for op in ("schema", "snapshot", "delete")]
    records += [Record({"id": 2}, headers=headers("insert", table="small"))] * 30 + [{"id": 3}]
    first = clients.make_topic(kafka.servers, f"{prefix}.public.t", 1)
    with pytest.raises(Waiting, match=f"no topic {prefix}.public.small"):
        write_sink(KafkaSink, config, tmp_path, records)
    limit = {"max.message.bytes": "2000"}
    second = clients.make_topic(kafka.servers, f"{prefix}.public.small", 1, limit)
    with Sidecar(tmp_path) as sidecar:
        delivery = sidecar.start(KafkaSink, config).delivery(records)
        with suppress(Waiting):  # The producer is replaced, to apply the lower limit.
            delivery.run()
        (letter,) = delivery.run().dead_letters
    assert "needs change records" in letter.reason
    found = clients.committed(kafka.servers, first)
    assert [one.value() and json.loads(one.value())["op"] for one in found] == ["r", "d", None]
    assert {(one.key(), one.headers()) for one in found} == {(b'{"id":1}', None)}
    assert len(clients.committed(kafka.servers, second)) == 30
