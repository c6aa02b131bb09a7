"""Kafka topics as the destination of exactly-once sinks.

A call's messages and its deduplication records are written in one Kafka transaction, so consumers
with `isolation.level=read_committed` see both or neither.

One process at a time writes for a stage: the one that holds the stage's transactional ID. Taking
the ID fences the previous holder and aborts its open transaction. The deduplication records that
the new holder reads are therefore valid until it is fenced in turn.

Messages are buffered until the transaction ends, so a Kafka transaction lasts milliseconds and
stays far from Kafka's timeout. After a failed transaction the producer's state is unknown, so it is
discarded, and a new one reads the deduplication records again.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run, changed, runs_within
from conveyor_sdk.destinations.kafka.dedup import DEDUP_TOPIC, KafkaDedup
from conveyor_sdk.destinations.kafka.timestamps import Mode, Timestamps
from conveyor_sdk.errors import Busy, CodecError, DefinitionError, both_names
from conveyor_sdk.readers.kafka.client import Client, Settings
from conveyor_sdk.readers.kafka.records import EPOCH, MILLISECOND, TOMBSTONE
from conveyor_sdk.record import Record
from conveyor_sdk.tables.frames import is_table
from conveyor_sdk.values.codec import encode

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message, Producer

Report = tuple["KafkaError", str]
"""A `KafkaError`, and the topic of the message that it is about."""

WAIT_S = 30.0
"""The timeout for waiting on another thread's transaction, and for each Kafka operation."""
TURN_S = 0.5, 2.0
"""The range of the random delay before a fenced process takes the transactional ID back. It lets
two competing processes each complete transactions.
"""
WRITERS_MAX = 16
"""The maximum number of stages for which a process keeps a producer."""
_FENCED = ("_FENCED", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH")
_OF_MESSAGE = (
    *("MSG_SIZE_TOO_LARGE", "INVALID_MSG", "INVALID_RECORD", "INVALID_TIMESTAMP"),
    *("RECORD_LIST_TOO_LARGE", "_INVALID_DIFFERENT_RECORD"),
    *("POLICY_VIOLATION", "TOPIC_EXCEPTION"),
    *("UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC", "_UNKNOWN_PARTITION"),
)
"""Errors that recur on every retry until the message or its topic is fixed."""
BEGIN_S = 10.0
ABORT_S = 5.0
"""The timeout for aborting a transaction. If it expires, Kafka aborts the transaction later."""


class Refused(Exception):  # noqa: N818 - internal signal
    """Kafka has permanently rejected a message."""


class Messages:
    """The `db` argument of a sink with a `KafkaDestination`."""

    def __init__(self, bytes_max: int) -> None:
        self.written: list[dict[str, Any]] = []
        """The buffered messages, as keyword arguments for the producer."""
        self._bytes_max = bytes_max

    def write(self, record: object, topic: str, *, key: str = "", event_time: str = "") -> None:
        """Write a message to a topic, or one message for each row of a table.

        Args:
            record: The message's value, encoded like a record's payload, or a `Record`, which also
                supplies the key, headers and event time. A `Record` is a tombstone if it has a key
                and the value `None`, or an empty value and the header `conveyor-tombstone`.
                The rows of an Arrow, Polars or pandas table become JSON objects.
            topic: The topic name. It must exist, unless the cluster creates topics automatically.
            key: The column of a table that holds each message's key.
            event_time: The column of a table that holds each message's event time.

        Raises:
            CodecError: The value cannot be encoded, or exceeds `message.max.bytes`.
        """
        if is_table(record):
            from conveyor_sdk.destinations.kafka.table_messages import messages_of  # noqa: PLC0415 - needs pyarrow

            messages = messages_of(record, topic, key, event_time)
            self._check_size(max((len(one["value"]) for one in messages), default=0))
            self.written += messages
            return
        if key or event_time:
            raise CodecError(
                "key= and event_time= name columns of a table. For a single message, write"
                " Record(value, key=..., event_time=...)"
            )
        if not isinstance(record, Record):
            record = Record(record)
        message: dict[str, Any] = {"topic": topic, "key": record.key or None, "value": None}
        if record.value is not None or not record.key:
            message["value"] = encode(record.value)
        self._check_size(len(message["value"] or b""))
        headers = dict(record.headers)
        if headers.pop(TOMBSTONE, None) == "true" and not message["value"]:
            message["value"] = None
        if headers:
            message["headers"] = headers
        if record.event_time is not None:
            message["timestamp"] = (record.event_time - EPOCH) // MILLISECOND
        self.written.append(message)

    def _check_size(self, size: int) -> None:
        if size > self._bytes_max:
            raise CodecError(
                f"a message of {size} bytes is too large for Kafka:"
                f" message.max.bytes of the KafkaDestination's config is {self._bytes_max}"
            )

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint: an exception discards the messages written in the block."""
        count = len(self.written)
        try:
            yield
        except BaseException:
            del self.written[count:]
            raise


class KafkaDestination(Database):
    """A Kafka cluster that sinks write messages to exactly once.

    ```python
    @sink(destination=KafkaDestination("localhost:9092"))
    def publish(order: dict, db: Messages) -> None:
        db.write(order, "orders")
    ```

    The messages of each call are one Kafka transaction, so consumers must use
    `isolation.level=read_committed`. Calls within a process are serialized.

    Args:
        servers: Bootstrap servers, as `host:port,host:port`.
        dedup_topic: The topic for the deduplication records of all stages. Defaults to
            `conveyor-written`. It is created if needed; if the client may not create topics, create
            it with `cleanup.policy=compact`.
        config: Additional librdkafka properties, such as `security.protocol` and `sasl.username`.
        timestamps: The source of message timestamps: `event-time`, `write-time` or `auto`. `auto`
            uses the record's event time unless it is older than half of the topic's retention.
        notes: The former name of `dedup_topic`.

    Raises:
        DefinitionError: The extra `kafka` is not installed, or an argument or property is invalid.
    """

    keeps_answers = False

    def __init__(
        self,
        servers: str | Client,
        *,
        dedup_topic: str | None = None,
        config: Settings | None = None,
        timestamps: Mode = "auto",
        notes: str = DEDUP_TOPIC,
    ) -> None:
        if dedup_topic is not None and notes != DEDUP_TOPIC:
            raise DefinitionError(both_names("KafkaDestination", "dedup_topic", "notes"))
        self.client = Client.of("KafkaDestination", servers, config)
        self._timestamps = Timestamps(self.client, timestamps)
        self._bytes_max = int(str(self.client.config.get("message.max.bytes", 1_000_000)))
        self._dedup_topic = notes if dedup_topic is None else dedup_topic
        self._turn = threading.Lock()
        self._writers: dict[str, Writer] = {}
        self._next_turns: dict[str, float] = {}
        """By stage, the earliest time at which this process may write again after being fenced."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect messages in memory, and commit them to Kafka when the block ends."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"Kafka: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            transaction = KafkaTransaction(self, Messages(self._bytes_max))
            yield transaction
            transaction.commit()
        finally:
            self._turn.release()

    def close(self) -> None:
        """Discard the producers. The next transaction creates a new one."""
        with self._turn:
            self._writers.clear()

    def written(self, stage: str) -> Sequence[Run]:
        """Return a stage's runs of written records, fencing any other writer for it."""
        writer = self._writers.get(stage)
        if writer is None:
            wait_s = self._next_turns.get(stage, 0) - time.monotonic()
            if wait_s > 0:
                raise Busy(f"Kafka: another process is also writing for {stage}", after=wait_s)
            with self._faults(stage):
                writer = Writer(self.client, self._dedup_topic, stage)
            while len(self._writers) >= WRITERS_MAX:
                del self._writers[next(iter(self._writers))]
            self._writers[stage] = writer
        return writer.runs

    def add(self, messages: Sequence[Mapping[str, Any]], stage: str, changes: Changes) -> None:
        """Commit messages together with their deduplication records."""
        writer = self._writers.pop(stage)
        with self._faults(stage):
            writer.write(self._timestamps.applied(messages), changes)
        self._writers[stage] = writer

    @contextmanager
    def _faults(self, stage: str) -> Iterator[None]:
        """Convert errors to `Busy` if Kafka is unavailable or this producer was fenced."""
        try:
            yield
        except Refused as refused:
            raise ValueError(str(refused)) from refused
        except self.client.library.KafkaException as fault:
            error: KafkaError = fault.args[0]
            if error.code() in self.client.codes(*_FENCED):
                turn_s = random.uniform(*TURN_S)
                self._next_turns[stage] = time.monotonic() + turn_s
                raise Busy(
                    f"Kafka: another process has started writing for {stage}", after=turn_s
                ) from fault
            raise self.client.busy(error) from fault


class KafkaTransaction(Transaction):
    """A transaction that buffers its messages for one Kafka transaction."""

    connection: Messages

    def __init__(self, database: KafkaDestination, messages: Messages) -> None:
        self.connection = messages
        self._database = database
        self._changed: dict[str, Changes] = {}

    def part(self) -> contextlib.AbstractContextManager[object]:
        """See `Transaction`."""
        return self.connection.part()

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_within(self._database.written(stage), within)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self._changed[stage] = changes

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Take no lock: the commit fails if another process has fenced this one."""

    def commit(self) -> None:
        """Send everything. Records without messages need no deduplication record."""
        if self.connection.written or any(one.frees_space for one in self._changed.values()):
            ((stage, changes),) = self._changed.items()
            self._database.add(self.connection.written, stage, changes)


class Writer:
    """A stage's transactional producer, and its runs of written records."""

    def __init__(self, client: Client, notes: str, stage: str) -> None:
        self._client = client
        self._dedup = KafkaDedup(client, notes, stage)
        self._producer: Producer = client.library.Producer(
            {
                # The partitioner of Java producers, which Kafka Streams expects.
                "partitioner": "murmur2_random",
                "transaction.timeout.ms": int(WAIT_S * 1000),
                "topic.metadata.propagation.max.ms": 5_000,  # How long a new topic may be unknown.
                **client.config,
                "transactional.id": f"conveyor {stage}",
            },
            logger=client.log,
        )
        self._producer.init_transactions(BEGIN_S)
        self.runs = self._dedup.read()

    def write(self, messages: Sequence[Mapping[str, Any]], changes: Changes) -> None:
        """Write messages and deduplication records in one transaction.

        Raises:
            Refused: Kafka permanently rejected one of the messages.
            KafkaException: The outcome is unknown. Discard this writer.
        """
        refused: list[Report] = []
        library, producer = self._client.library, self._producer

        def delivered(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                refused.append((error, message.topic() or ""))

        producer.begin_transaction()
        try:
            for message in [*messages, *self._dedup.messages(changes)]:
                while True:
                    try:
                        producer.produce(**message, on_delivery=delivered)
                        break
                    except BufferError:  # The producer's queue is full.
                        producer.poll(WAIT_S)
                    except library.KafkaException as error:
                        refused.append((error.args[0], message["topic"]))
                        raise
            end_s = time.monotonic() + WAIT_S
            while producer.flush(0.1) and not refused and time.monotonic() < end_s:
                pass  # Stop at a rejection, because later messages would wait until their timeout.
            for reason, _ in self._causes(refused)[:1]:
                raise library.KafkaException(reason)
            self.commit()  # This also raises the cause of any other failed delivery.
        except BaseException as error:
            producer.purge()  # Otherwise the abort would wait for queued messages.
            # An open transaction blocks consumers.
            with contextlib.suppress(library.KafkaException):
                producer.abort_transaction(ABORT_S)
            if refused and isinstance(error, library.KafkaException):
                refused.append((error.args[0], refused[0][1]))
            for reason, topic in self._causes(refused)[:1]:
                if reason.code() in self._client.codes("TOPIC_AUTHORIZATION_FAILED"):
                    raise Busy(
                        f"Kafka: cannot write to {topic}: {reason.str()}. Allow Write on every"
                        " topic that the sink writes to.",
                        after=1,
                    ) from error
                if topic != self._dedup.topic and reason.code() in self._client.codes(*_OF_MESSAGE):
                    raise Refused(f"Kafka rejected a message to {topic}: {reason.str()}") from error
            raise
        self.runs = changed(self.runs, changes)

    def _causes(self, refused: Sequence[Report]) -> Sequence[Report]:
        """Return the errors that can explain a failure, the most specific first."""
        purged = self._client.codes("_PURGE_QUEUE", "_PURGE_INFLIGHT")
        of_neighbours = self._client.codes("_INVALID_DIFFERENT_RECORD")
        causes = [one for one in refused if one[0].code() not in purged]
        return sorted(causes, key=lambda one: one[0].code() in of_neighbours)

    def commit(self) -> None:
        """Wait until all messages are delivered, and commit the transaction."""
        self._producer.commit_transaction(WAIT_S)
