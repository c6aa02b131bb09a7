"""Kafka with SASL, TLS and exactly the ACLs that docs/kafka.md lists."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from harness.servers.kafka_clients import allow, committed, make_topic, produce, unique
from harness.servers.kafka_security import login

from conveyor_sdk import Busy, Record, sink
from conveyor_sdk.databases import KafkaDatabase
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.kafka_topics import KafkaTopic
from conveyor_sdk.testing import run_pipeline, source_of


@pytest.mark.long
def test_the_sink_restarts_without_any_group_acl(kafka):
    """The event times are a backfill's, and the sink may not read the topic's retention."""
    topic, notes = make_topic(kafka.servers, unique("sales")), unique("notes")
    allow(kafka.servers, "sink", "TRANSACTIONAL_ID", "conveyor*", ["WRITE"])
    allow(kafka.servers, "sink", "TOPIC", notes, ["CREATE", "READ", "WRITE", "DESCRIBE_CONFIGS"])
    allow(kafka.servers, "sink", "TOPIC", topic, ["WRITE"])
    last_year = datetime.now(UTC) - timedelta(days=365)
    for count in (2, 4):

        @sink(database=KafkaDatabase(kafka.sasl_servers, notes=notes, config=login("sink")))
        def save(number: int, db):
            db.write(Record(number, event_time=last_year), topic)

        assert not run_pipeline(source_of(range(count)), save).dead_letters
    assert [one.value() for one in committed(kafka.servers, topic)] == [b"0", b"1", b"2", b"3"]


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_source_reads_over_tls_without_any_group_acl(kafka):
    name = make_topic(kafka.servers, unique("orders"))
    allow(kafka.servers, "source", "TOPIC", name, ["READ"])
    produce(kafka.servers, name, range(3))
    config = {**login("source", "SASL_SSL"), "ssl.ca.location": str(kafka.authority)}
    records = KafkaTopic(kafka.tls_servers, name, config=config).records("0", 1, until_end=True)
    assert [record.value async for record, _ in records] == [b"1", b"2"]


@pytest.mark.asyncio
@pytest.mark.parametrize("operations", [[], ["DESCRIBE"]])
async def test_a_source_without_the_read_acl_says_so(kafka, operations):
    name = make_topic(kafka.servers, unique("private"))
    if operations:
        allow(kafka.servers, "stranger", "TOPIC", name, operations)
    topic = KafkaTopic(kafka.sasl_servers, name, config=login("stranger"))
    with pytest.raises(Busy, match="Topic authorization failed"):
        await asyncio.wait_for(anext(topic.records("0")), 30)


@pytest.mark.long
@pytest.mark.parametrize("operations", [[], ["DESCRIBE"]])
def test_records_wait_while_the_sink_may_not_write_their_topic(kafka, operations):
    topic, notes = make_topic(kafka.servers, unique("sales")), unique("notes")
    allow(kafka.servers, "sink", "TRANSACTIONAL_ID", "conveyor*", ["WRITE"])
    allow(kafka.servers, "sink", "TOPIC", notes, ["ALL"])
    if operations:
        allow(kafka.servers, "sink", "TOPIC", topic, operations)
    database = KafkaDatabase(kafka.sasl_servers, notes=notes, config=login("sink"))
    database.written(topic)
    with pytest.raises(Busy, match="Topic authorization failed"):
        database.add([{"topic": topic, "value": b"x"}], topic, Changes([], [], [Run(0, 1)]))


def test_a_sink_without_the_transactional_id_acl_says_so(kafka):
    notes = unique("notes")
    allow(kafka.servers, "stranger", "TOPIC", notes, ["ALL"])
    database = KafkaDatabase(kafka.sasl_servers, notes=notes, config=login("stranger"))
    with pytest.raises(Busy, match=r"(?i)transactional id authorization failed"):
        database.written("default/p/save")


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("side", ["source", "sink"])
@pytest.mark.parametrize(
    ("listener", "config", "cause"),
    [
        ("sasl_servers", {**login("sink"), "sasl.password": "wrong"}, "Invalid username or pass"),
        ("tls_servers", login("sink", "SASL_SSL"), "certificate verify failed"),
    ],
    ids=["password", "certificate"],
)
async def test_a_connection_failure_names_its_cause(
    kafka, monkeypatch, caplog, side, listener, config, cause
):
    monkeypatch.setattr("conveyor_sdk.readers.kafka.client.WAIT_S", 1.0)
    servers = getattr(kafka, listener)
    topic, database = (
        KafkaTopic(servers, "any", config=config),
        KafkaDatabase(servers, config=config),
    )
    reason = ""
    for _ in range(10):  # A slow broker may not have rejected the client yet.
        with pytest.raises(Busy) as raised:
            await topic.partitions() if side == "source" else database.written("default/p/save")
        if cause in (reason := raised.value.reason):
            break
    assert cause in reason
    assert cause in caplog.text
