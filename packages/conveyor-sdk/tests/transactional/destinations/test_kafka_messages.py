"""What the Kafka sink does about a topic's rules: validation, retention and creation policies."""

from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka.admin import ConfigResource
from harness.servers.kafka_clients import (
    administrator,
    committed,
    make_topic,
    offsets,
    produce,
    unique,
    wait_for,
)

from conveyor_sdk import DefinitionError, Record, sink, source
from conveyor_sdk.databases import KafkaDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.kafka_topics import KafkaTopic
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import record_pb2, sink_pb2

NOW = datetime.now(UTC).replace(microsecond=0)
LAST_YEAR = NOW - timedelta(days=365, milliseconds=1)


def writing(kafka, topic, **options):
    @sink(database=KafkaDatabase(kafka.servers, notes=f"notes-of-{topic}", **options))
    def save(batch: list[Record[bytes]], db):
        for record in batch:
            db.write(record, topic)

    return save


def reading(kafka, name):
    topic = KafkaTopic(kafka.servers, name)

    @source(partitions=topic.partitions, stable_offsets=True, bounded=True)
    async def messages(partition, resume):
        async for record, offset in topic.records(partition, resume, until_end=True):
            yield record, offset

    return messages


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("invalid", [{4}, {2, 5}, {0, 1, 7}])
async def test_invalid_messages_in_a_batch_use_up_attempts(kafka, call_of, invalid):
    """Invalid messages get RETRY, because BUSY would retry the same batch forever."""
    topic = make_topic(kafka.servers, unique("keyed"), config={"cleanup.policy": "compact"})
    config = {"linger.ms": 200}  # one Kafka batch

    @sink(database=KafkaDatabase(kafka.servers, notes=f"notes-of-{topic}", config=config))
    def save(batch: list[int], db):
        for number in batch:
            db.write(Record(number, key=None if number in invalid else str(number)), topic)

    response = await save.answer(SinkRequest.parse(call_of(range(8))))
    failure = sink_pb2.SinkResponse.FromString(response).failures[0]
    assert failure.kind == record_pb2.FAILURE_KIND_RETRY, failure.reason
    assert "Broker failed to validate record" in failure.reason


@pytest.mark.long
def test_only_the_invalid_messages_of_a_batch_become_dead_letters(kafka):
    topic = make_topic(kafka.servers, unique("keyed"), config={"cleanup.policy": "compact"})
    records = [Record(b"%d" % n, key=None if n in {1, 3} else str(n)) for n in range(4)]
    run = run_pipeline(source_of(records), writing(kafka, topic), attempts=1)
    assert len(run.dead_letters) == 2
    assert sorted(one.value() for one in committed(kafka.servers, topic)) == [b"0", b"2"]


@pytest.mark.long
def test_retention_does_not_delete_a_backfill(kafka):
    """The control topic shows that retention has run since the backfill was written."""
    topic, control = (make_topic(kafka.servers, unique(name)) for name in ("backfill", "control"))
    times = [LAST_YEAR, datetime(1969, 7, 20, tzinfo=UTC), datetime(1970, 1, 1, tzinfo=UTC)]
    records = [Record(b"x", event_time=time) for time in times]
    assert not run_pipeline(source_of(records), writing(kafka, topic)).dead_letters
    for end in (1, 2):
        produce(kafka.servers, control, [0], timestamp=int(LAST_YEAR.timestamp() * 1000))
        wait_for(lambda end=end: offsets(kafka.servers, control) == (end, end), "retention")
    assert [
        one.timestamp()[1] >= NOW.timestamp() * 1000 for one in committed(kafka.servers, topic)
    ] == [True] * 3
    found = []

    @sink
    def collect(record: Record[bytes]):
        found.append(record)

    run_pipeline(reading(kafka, topic), collect)
    assert found == records


@pytest.mark.long
@pytest.mark.parametrize(
    ("config", "timestamps", "age", "is_kept"),
    [
        ({}, "auto", timedelta(days=1), True),
        ({"retention.ms": "3600000"}, "auto", timedelta(minutes=45), False),
        ({"retention.ms": "-1"}, "auto", timedelta(days=365), True),
        ({"cleanup.policy": "compact"}, "auto", timedelta(days=365), True),
        ({"retention.ms": "3600000"}, "event-time", timedelta(minutes=45), True),
        ({}, "write-time", timedelta(days=1), False),
    ],
)
def test_which_event_times_become_timestamps(kafka, config, timestamps, age, is_kept):
    topic = make_topic(kafka.servers, unique("times"), config=config)
    time = NOW - age + timedelta(milliseconds=1)
    records = [Record(b"x", key="k", event_time=time)]
    run_pipeline(source_of(records), writing(kafka, topic, timestamps=timestamps))
    (message,) = committed(kafka.servers, topic)
    assert (message.timestamp()[1] == round(time.timestamp() * 1000)) == is_kept
    header = [("conveyor-event-time", b"%d" % round(time.timestamp() * 1000))]
    assert message.headers() == (None if is_kept else header)


def test_an_unknown_timestamp_mode_is_rejected(kafka):
    with pytest.raises(DefinitionError, match="auto, event-time or write-time"):
        KafkaDatabase(kafka.servers, timestamps="now")


@pytest.mark.long
def test_a_copy_of_a_topic_keeps_tombstones_and_empty_values(kafka):
    original, copy = (make_topic(kafka.servers, unique(name)) for name in ("original", "copy"))
    produce(kafka.servers, original, [b"1", None, b""], key=b"k")
    assert not run_pipeline(reading(kafka, original), writing(kafka, copy)).dead_letters
    found = [(one.value(), one.headers()) for one in committed(kafka.servers, copy)]
    assert found == [(b"1", None), (None, None), (b"", None)]


@pytest.mark.parametrize(("prefix", "segment_mib"), [("managed", 50), ("locked", 1024)])
def test_the_deduplication_topic_is_created_under_a_topic_policy(kafka, prefix, segment_mib):
    """Creation adapts to the policies in the harness's `kafka_topic_policy.java`."""
    name = unique(prefix)
    assert KafkaDatabase(kafka.servers, notes=name).written(f"default/{name}/save") == []
    client = administrator(kafka.servers)
    (described,) = client.describe_configs([ConfigResource("topic", name)]).values()
    settings = {key: entry.value for key, entry in described.result().items()}
    assert settings["cleanup.policy"] == "compact"
    assert settings["segment.bytes"] == str(segment_mib * 1024 * 1024)
