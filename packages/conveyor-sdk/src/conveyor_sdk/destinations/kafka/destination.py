"""Topics of a Kafka cluster that sinks write messages to.

What for: a producer that is killed does not know which of its last messages are in their topic, and
whoever writes them again doubles them. Here the messages of a call and the notes of its records are
one transaction of Kafka's, so they are there together or not at all for every consumer that reads
committed messages alone (`isolation.level=read_committed`).

How each message comes once: one process at a time writes for a stage. It has the stage's
transactional id, which Kafka takes from whoever had it before, together with that one's open
transaction. So what it then reads in the notes holds until somebody takes the id from it, and of
two processes that both believe to be the only one, one is refused.

Rules kept: messages leave the memory at the end of a transaction, which so lasts milliseconds and
never comes near Kafka's time limit. After one that did not end well nobody knows what the producer
holds: it is given up, and the next one begins with what Kafka knows.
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
from conveyor_sdk.values.codec import encode

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message, Producer

Report = tuple["KafkaError", str]
"""A `KafkaError`, and the topic of the message that it is about."""

WAIT_S = 30.0
"""So long a transaction waits for another thread that writes, and for Kafka at each step."""
TURN_S = 0.5, 2.0
"""A process whose id was taken leaves it alone for so long: two that write for one stage take
turns, and neither keeps the other one from ending a transaction.
"""
WRITERS_MAX = 16
"""Stages for which a process keeps a producer."""
_FENCED = ("_FENCED", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH")
_OF_MESSAGE = (
    *("MSG_SIZE_TOO_LARGE", "INVALID_MSG", "INVALID_RECORD", "INVALID_TIMESTAMP"),
    *("RECORD_LIST_TOO_LARGE", "_INVALID_DIFFERENT_RECORD"),
    *("POLICY_VIOLATION", "TOPIC_EXCEPTION"),
    *("UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC", "_UNKNOWN_PARTITION"),
)
"""Errors that a message brings whenever it is sent, until somebody mends it or its topic."""
BEGIN_S = 10.0
ABORT_S = 5.0
"""Kafka has so long to take a transaction back; later it does so by itself."""


class Refused(Exception):  # noqa: N818 - says what is the matter
    """Kafka does not take a message."""


class Messages:
    """What a handler gets: topics to write messages to."""

    def __init__(self, bytes_max: int) -> None:
        self.written: list[dict[str, Any]] = []
        """As a producer takes them."""
        self._bytes_max = bytes_max

    def write(self, record: object, topic: str) -> None:
        """Write a message.

        Args:
            record: Its value, as a record has it; or a `Record`, whose key, headers and event time
                go with it. A `Record` is a tombstone if it has a key and the value `None`, or an
                empty value and the header `conveyor-tombstone`.
            topic: It has to be there, unless the cluster makes topics by itself.

        Raises:
            CodecError: The value has no payload form, or is larger than Kafka would take.
        """
        if not isinstance(record, Record):
            record = Record(record)
        message: dict[str, Any] = {"topic": topic, "key": record.key or None, "value": None}
        if record.value is not None or not record.key:
            message["value"] = encode(record.value)
        if len(message["value"] or b"") > self._bytes_max:
            raise CodecError(
                f"a message of {len(message['value'])} bytes is too large for Kafka:"
                f" message.max.bytes of the KafkaDestination's config is {self._bytes_max}"
            )
        headers = dict(record.headers)
        if headers.pop(TOMBSTONE, None) == "true" and not message["value"]:
            message["value"] = None
        if headers:
            message["headers"] = headers
        if record.event_time is not None:
            message["timestamp"] = (record.event_time - EPOCH) // MILLISECOND
        self.written.append(message)

    @contextmanager
    def part(self) -> Iterator[None]:
        """Enclose messages that are forgotten if anything is raised."""
        count = len(self.written)
        try:
            yield
        except BaseException:
            del self.written[count:]
            raise


class KafkaDestination(Database):
    """The topics of a Kafka cluster. Sinks get `Messages`; the threads of a process take turns.

    Args:
        servers: Some of the cluster's brokers, as `host:port,host:port`.
        notes: The topic that has the notes of all stages. It is made if it does not exist; where
            that is not allowed, make it with `cleanup.policy=compact`.
        config: Further settings of librdkafka, such as `security.protocol` and `sasl.username`.
        timestamps: What a message's timestamp is. `auto`: the record's event time, unless that is
            older than half of the topic's retention. Otherwise always `event-time` or `write-time`.

    Raises:
        DefinitionError: The extra `kafka` is not installed, or there is no such setting.
    """

    keeps_answers = False

    def __init__(
        self,
        servers: str,
        *,
        dedup_topic: str | None = None,
        config: Settings | None = None,
        timestamps: Mode = "auto",
        notes: str = DEDUP_TOPIC,
    ) -> None:
        if dedup_topic is not None and notes != DEDUP_TOPIC:
            raise DefinitionError(both_names("KafkaDestination", "dedup_topic", "notes"))
        self.client = Client("KafkaDestination", servers, config)
        self._timestamps = Timestamps(self.client, timestamps)
        self._bytes_max = int(str(self.client.config.get("message.max.bytes", 1_000_000)))
        self._dedup_topic = notes if dedup_topic is None else dedup_topic
        self._turn = threading.Lock()
        self._writers: dict[str, Writer] = {}
        self._next_turns: dict[str, float] = {}
        """When this process may write for a stage again that another one writes for, too."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"Kafka: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            transaction = KafkaTransaction(self, Messages(self._bytes_max))
            yield transaction
            transaction.commit()
        finally:
            self._turn.release()

    def close(self) -> None:
        """See `Database`."""
        with self._turn:
            self._writers.clear()

    def written(self, stage: str) -> Sequence[Run]:
        """Return what is written for a stage, and keep others from writing for it."""
        writer = self._writers.get(stage)
        if writer is None:
            wait_s = self._next_turns.get(stage, 0) - time.monotonic()
            if wait_s > 0:
                raise Busy(f"Kafka: another process writes for {stage}, too", after=wait_s)
            with self._faults(stage):
                writer = Writer(self.client, self._dedup_topic, stage)
            while len(self._writers) >= WRITERS_MAX:
                del self._writers[next(iter(self._writers))]
            self._writers[stage] = writer
        return writer.runs

    def add(self, messages: Sequence[Mapping[str, Any]], stage: str, changes: Changes) -> None:
        """Commit messages together with the notes of their records."""
        writer = self._writers.pop(stage)
        with self._faults(stage):
            writer.write(self._timestamps.applied(messages), changes)
        self._writers[stage] = writer

    @contextmanager
    def _faults(self, stage: str) -> Iterator[None]:
        """Have records wait while Kafka is away, or another process writes for the stage."""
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
                    f"Kafka: another process has begun to write for {stage}", after=turn_s
                ) from fault
            raise self.client.busy(error) from fault


class KafkaTransaction(Transaction):
    """See `Transaction`."""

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
        """See `Transaction`; the commit fails if others have written."""

    def commit(self) -> None:
        """Send everything. Records without messages need no deduplication record."""
        if self.connection.written or any(one.frees_space for one in self._changed.values()):
            ((stage, changes),) = self._changed.items()
            self._database.add(self.connection.written, stage, changes)


class Writer:
    """The one producer of a stage, and what is written for it."""

    def __init__(self, client: Client, notes: str, stage: str) -> None:
        self._client = client
        self._dedup = KafkaDedup(client, notes, stage)
        self._producer: Producer = client.library.Producer(
            {
                # Where Java's producers put a key, and Kafka Streams looks for it.
                "partitioner": "murmur2_random",
                "transaction.timeout.ms": int(WAIT_S * 1000),
                "topic.metadata.propagation.max.ms": 5_000,  # so long a new topic may be unknown
                **client.config,
                "transactional.id": f"conveyor {stage}",
            },
            logger=client.log,
        )
        self._producer.init_transactions(BEGIN_S)
        self.runs = self._dedup.read()

    def write(self, messages: Sequence[Mapping[str, Any]], changes: Changes) -> None:
        """Write messages and notes in one transaction.

        Raises:
            Refused: Kafka never takes one of them.
            KafkaException: Nobody knows whether it was committed; use another writer.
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
                    except BufferError:  # as much is on its way as the producer keeps
                        producer.poll(WAIT_S)
                    except library.KafkaException as error:
                        refused.append((error.args[0], message["topic"]))
                        raise
            end_s = time.monotonic() + WAIT_S
            while producer.flush(0.1) and not refused and time.monotonic() < end_s:
                pass  # one that is refused keeps those behind it waiting for as long as they may
            for reason, _ in self._causes(refused)[:1]:
                raise library.KafkaException(reason)
            self.commit()  # which also says why others were given up
        except BaseException as error:
            producer.purge()  # else its end waits for them
            with contextlib.suppress(library.KafkaException):  # others wait for what is open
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
        """Wait until everything has arrived, and commit it."""
        self._producer.commit_transaction(WAIT_S)
