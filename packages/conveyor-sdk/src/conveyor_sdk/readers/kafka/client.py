"""The connection settings and administrative requests that Kafka sources and sinks share."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import cache
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from conveyor_sdk.errors import Busy, DefinitionError

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError
    from confluent_kafka.admin import AdminClient

WAIT_S = 5.0
Settings = Mapping[str, str | int | float]
"""librdkafka configuration properties."""
_MISSING = ("UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC", "LEADER_NOT_AVAILABLE")
_NO_RESPONSE = ("_TRANSPORT", "_TIMED_OUT", "_TIMED_OUT_QUEUE", "_ALL_BROKERS_DOWN")


class TopicInfo(NamedTuple):
    """A topic's metadata. A missing topic has no partitions.

    Attributes:
        id: Changes when the topic is recreated. Empty if the brokers have no topic IDs.
        partitions: The number of partitions.
        replicas: The number of replicas of its first partition.
        allowed: The operations that the ACLs allow, such as `READ`, if they were requested.
    """

    id: str = ""
    partitions: int = 0
    replicas: int = 0
    allowed: frozenset[str] | None = None


class _ConnectionErrors:
    """librdkafka's error callback. A request that fails only says that it timed out."""

    def __init__(self, errors: Any, forward: object) -> None:
        self.latest: KafkaError | None = None
        self._forward = forward
        self._summary = errors._ALL_BROKERS_DOWN
        self._security = {errors._AUTHENTICATION, errors._SSL}

    def __call__(self, error: KafkaError) -> None:
        latest = self.latest
        hides_cause = latest is not None and latest.code() in self._security
        if error.code() in self._security or not (hides_cause or error.code() == self._summary):
            self.latest = error
        if callable(self._forward):
            self._forward(error)


class Client:
    """The settings and admin client for one Kafka cluster. Thread-safe.

    Its requests raise `KafkaException` if Kafka is unavailable or denies them.

    Args:
        who: The class that error messages name.
        servers: Bootstrap servers, as `host:port,host:port`.
        config: Additional librdkafka properties.
        before_connecting: If given, the client connects at its first request, once this function
            has returned. Requests pass on its exceptions.

    Attributes:
        library: The `confluent_kafka` module.
        config: The effective properties.
        log: Receives librdkafka's log.

    Raises:
        DefinitionError: The extra `kafka` is not installed, or a property is invalid.
    """

    def __init__(
        self,
        who: str,
        servers: str,
        config: Settings | None,
        before_connecting: Callable[[], object] | None = None,
    ) -> None:
        try:
            import confluent_kafka  # noqa: PLC0415 - comes with the extra `kafka`
            from confluent_kafka import admin  # noqa: PLC0415
        except ImportError as error:
            raise DefinitionError(
                f"{who} needs confluent-kafka; install the extra conveyor-sdk[kafka]"
            ) from error
        self.library: ModuleType = confluent_kafka
        self.config: Settings = {
            "bootstrap.servers": servers,
            "client.id": "conveyor",
            **(config or {}),
        }
        self.log = logging.getLogger("conveyor_sdk.kafka")
        self._requests: ModuleType = admin
        self._errors = _ConnectionErrors(confluent_kafka.KafkaError, self.config.get("error_cb"))
        self._before_connecting = before_connecting
        self._connecting = threading.Lock()
        self._connection: AdminClient | None = None
        if before_connecting is None:
            try:
                self._admin()
            except confluent_kafka.KafkaException as error:
                raise DefinitionError(f"{who}: {error.args[0].str()}") from error

    @classmethod
    def of(cls, who: str, servers: str | Client, config: Settings | None) -> Client:
        """Return a new client for `servers`, unless that already is a client."""
        return servers if isinstance(servers, Client) else cls(who, servers, config)

    def close(self) -> None:
        """Disconnect. The next request connects again."""
        self._connection = None

    def _admin(self) -> AdminClient:
        with self._connecting:
            if (connection := self._connection) is None:
                if self._before_connecting is not None:
                    self._before_connecting()
                fixed = {"allow.auto.create.topics": False, "error_cb": self._errors}
                connection = self._requests.AdminClient({**self.config, **fixed}, logger=self.log)
                self._connection = connection
            return connection

    def consumer(self, defaults: Mapping[str, object], fixed: Mapping[str, object]) -> Consumer:
        """Return a consumer for manually assigned partitions. `config` overrides `defaults`."""
        settings = {
            "group.id": "conveyor",  # required, though it never joins the group
            **defaults,
            **self.config,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "error",
            **fixed,
        }
        consumer: Consumer = self.library.Consumer(settings, logger=self.log)
        return consumer

    def stops_consumer(self, error: KafkaError) -> bool:
        """Whether an error event means that a consumer cannot continue.

        librdkafka looks up a coordinator even for a group that it never joins, and reads anyway
        when that is denied.
        """
        return not error.retriable() and error.code() not in self.codes(
            "GROUP_AUTHORIZATION_FAILED"
        )

    def busy(self, error: KafkaError) -> Busy:
        """Return the outcome for an error, with the cause of a failed connection."""
        if (connection := self._connection) is not None:
            connection.poll(0)
        reason, cause = f"Kafka: {error.str()}", self._errors.latest
        if cause is not None and error.code() in self.codes(*_NO_RESPONSE):
            reason += f". Last connection error: {cause.str()}"
        return Busy(reason, after=1)

    def describe(self, topic: str, *, acls: bool = False) -> TopicInfo:
        """Return a topic's metadata, and with `acls` the operations that this client is allowed."""
        asked = self.library.TopicCollection([topic])
        try:
            found = self._result(
                self._admin().describe_topics, asked, include_authorized_operations=acls
            )
        except self.library.KafkaException as error:
            if error.args[0].code() in self.codes(*_MISSING):
                return TopicInfo()
            raise
        uuid = found.topic_id
        has_id = uuid.get_most_significant_bits() or uuid.get_least_significant_bits()
        # Kafka's tools print the URL-safe alphabet.
        name = str(uuid).replace("+", "-").replace("/", "_") if has_id else ""
        replicas = len(found.partitions[0].replicas) if found.partitions else 0
        return TopicInfo(name, len(found.partitions), replicas, _allowed(found))

    def partitions(self, topic: str) -> int:
        """Return how many partitions a topic has; 0 if it does not exist."""
        with self._served():
            found = self._admin().list_topics(topic, timeout=WAIT_S).topics[topic]
        if found.error is not None and found.error.code() not in self.codes(*_MISSING):
            raise self.library.KafkaException(found.error)
        return len(found.partitions)

    def brokers(self, topic: str) -> int:
        """Return how many brokers are live. Naming a topic keeps the response small."""
        with self._served():
            return len(self._admin().list_topics(topic, timeout=WAIT_S).brokers)

    def start(self, topic: str, partition: int) -> int:
        """Return the first offset that retention has not deleted."""
        return self._offset(topic, partition, self._requests.OffsetSpec.earliest())

    def end(self, topic: str, partition: int) -> int:
        """Return the offset after all messages, including those of open transactions."""
        return self._offset(topic, partition, self._requests.OffsetSpec.latest())

    def offset_at(self, topic: str, partition: int, milliseconds: int) -> int:
        """Return the first offset whose timestamp is not before a Unix time, or else the end."""
        end = self.end(topic, partition)  # Ask first, so that no message can arrive in between.
        asked = [self.library.TopicPartition(topic, partition, max(milliseconds, 0))]
        # The admin client cannot tell "no such message" from a leader that did not respond.
        with closing(self.consumer({}, {"isolation.level": "read_uncommitted"})) as consumer:
            (found,) = self._checked(consumer.offsets_for_times(asked, WAIT_S))
        return end if found.offset < 0 else int(found.offset)

    def commit(self, topic: str, group: str, offsets: Mapping[int, int], metadata: str) -> None:
        """Store offsets, by partition, in a consumer group that has no members."""
        places = [self.library.TopicPartition(topic, *one, metadata) for one in offsets.items()]
        asked = [self.library.ConsumerGroupTopicPartitions(group, places)]
        result = self._result(self._admin().alter_consumer_group_offsets, asked)
        self._checked(result.topic_partitions)

    def committed(self, topic: str, group: str, metadata: str) -> dict[int, int]:
        """Return the offsets, by partition, that were stored in a group with this metadata."""
        asked = [self.library.ConsumerGroupTopicPartitions(group)]
        result = self._result(self._admin().list_consumer_group_offsets, asked)
        found = self._checked(one for one in result.topic_partitions if one.topic == topic)
        return {one.partition: one.offset for one in found if one.metadata == metadata}

    def allowed_in_group(self, group: str) -> frozenset[str] | None:
        """Return the operations that the ACLs allow on a group, or None if Kafka does not say."""
        request = self._admin().describe_consumer_groups
        return _allowed(self._result(request, [group], include_authorized_operations=True))

    def create(
        self, topic: str, partitions: int, settings: Mapping[str, str], replicas: int = -1
    ) -> None:
        """Create a topic unless it exists; by default with the cluster's replication factor."""
        wanted = self._requests.NewTopic(topic, partitions, replicas, config=dict(settings))
        try:
            self._result(self._admin().create_topics, [wanted])
        except self.library.KafkaException as error:
            if error.args[0].code() not in self.codes("TOPIC_ALREADY_EXISTS"):
                raise

    def settings(self, topic: str) -> Mapping[str, str]:
        """Return a topic's settings; none if it does not exist or the ACLs hide them."""
        resource = self._requests.ConfigResource
        try:
            found = self._result(
                self._admin().describe_configs, [resource(resource.Type.TOPIC, topic)]
            )
        except self.library.KafkaException as error:
            if error.args[0].code() in self.codes(*_NO_RESPONSE):
                raise
            return {}
        return {name: entry.value for name, entry in found.items() if entry.value is not None}

    def codes(self, *names: str) -> frozenset[int]:
        """Return the error codes with the given names."""
        return _codes(self.library.KafkaError, names)

    def _offset(self, topic: str, partition: int, which: object) -> int:
        asked = {self.library.TopicPartition(topic, partition): which}
        level = self.library.IsolationLevel.READ_UNCOMMITTED
        offset = int(self._result(self._admin().list_offsets, asked, isolation_level=level).offset)
        if offset < 0:  # librdkafka reports success when the leader does not respond
            errors = self.library.KafkaError
            reason = f"the leader of {topic}, partition {partition}, did not respond"
            raise self.library.KafkaException(errors(errors._TIMED_OUT, reason))
        return offset

    def _checked(self, places: Iterable[Any]) -> list[Any]:
        """Return the partitions of a response, or raise the first of their errors."""
        found = list(places)
        for place in found:
            if place.error is not None:
                raise self.library.KafkaException(place.error)
        return found

    def _result(self, request: Callable[..., Any], about: object, **options: object) -> Any:
        """Send a request about one resource, and wait for its result."""
        with self._served():
            (future,) = request(about, request_timeout=WAIT_S, **options).values()
            return future.result()

    @contextmanager
    def _served(self) -> Iterator[None]:
        """Enclose a request. librdkafka logs and calls back only while it is polled."""
        try:
            yield
        finally:
            if (connection := self._connection) is not None:
                connection.poll(0)
        self._errors.latest = None


def _allowed(description: Any) -> frozenset[str] | None:
    operations = description.authorized_operations
    return None if operations is None else frozenset(one.name for one in operations)


@cache
def _codes(of: Any, names: tuple[str, ...]) -> frozenset[int]:
    return frozenset(getattr(of, name) for name in names)
