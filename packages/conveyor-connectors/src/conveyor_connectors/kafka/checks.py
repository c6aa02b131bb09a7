"""What `conveyor connectors check` tests for the `kafka` source and sink."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from conveyor_connectors.connector import Finding
from conveyor_connectors.kafka.encoding import Encoder
from conveyor_connectors.kafka.registry import NotRegisteredError, Registry
from conveyor_sdk import Busy
from conveyor_sdk.readers.kafka.client import Client, TopicInfo

_DENIED = ("TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED")


def with_login(client: Client, topic: str, others: Callable[[], list[Finding]]) -> list[Finding]:
    """Log in, and run other checks if that works."""
    try:
        count = client.brokers(topic)
        return [Finding("login", "ok", f"connected; live brokers: {count}"), *others()]
    except client.library.KafkaException as error:
        remedy = "check brokers, tls, username and password, and that Kafka is running"
        return [Finding("login", "error", str(client.busy(error.args[0])), remedy)]
    finally:
        client.close()


def _described(client: Client, topic: str) -> TopicInfo:
    try:
        return client.describe(topic, acls=True)
    except client.library.KafkaException as error:
        if error.args[0].code() not in client.codes(*_DENIED):
            raise
        return TopicInfo(partitions=-1, allowed=frozenset())


def topic_finding(
    client: Client, topic: str, *needed: str, missing: Finding | None = None
) -> Finding:
    """Check that a topic exists, and that the ACLs allow operations such as `Read` on it."""
    subject, found = f"topic {topic}", _described(client, topic)
    if not found.partitions:
        return missing or Finding(
            subject, "error", "it does not exist", "create it, or correct topic"
        )
    if found.allowed is not None:
        allowed = {one.replace("_", "") for one in found.allowed}
        if denied := " and ".join(one for one in needed if one.upper() not in allowed):
            return Finding(
                subject, "error", f"the ACLs deny {denied}", f"allow {denied} on the topic"
            )
    return Finding(subject, "ok", f"partitions: {found.partitions}")


def group_finding(client: Client, group: str, *, is_required: bool) -> Finding:
    """Check that the source may commit to its group."""
    subject = f"group {group}"
    try:
        allowed = client.allowed_in_group(group)
    except client.library.KafkaException as error:
        if error.args[0].code() in client.codes("GROUP_ID_NOT_FOUND"):
            return Finding(subject, "ok", "it does not exist yet; the source creates it")
        if error.args[0].code() not in client.codes(*_DENIED):
            raise
        allowed = frozenset()
    if allowed is not None and "READ" not in allowed:
        effect = "start: latest cannot work" if is_required else "Kafka's tools will show no lag"
        status: Literal["error", "warning"] = "error" if is_required else "warning"
        return Finding(
            subject, status, f"the ACLs deny Read, so {effect}", "allow Read on the group"
        )
    return Finding(subject, "ok", "the ACLs allow access")


def dedup_finding(client: Client, topic: str) -> Finding:
    """Check the deduplication topic of a sink."""
    subject = f"topic {topic}"
    remedy = "allow Create on it, or create it with one partition and cleanup.policy=compact"
    missing = Finding(subject, "warning", "it does not exist yet; the sink creates it", remedy)
    found = topic_finding(client, topic, "Read", "Write", "DescribeConfigs", missing=missing)
    if found.status == "ok" and client.settings(topic).get("cleanup.policy") != "compact":
        return Finding(subject, "error", "it is not compacted", "set cleanup.policy=compact")
    return found


def subject_finding(registry: Registry, subject: str) -> Finding:
    """Check that a source can use the registry. Producers may use any subject."""
    try:
        found = f"the subject {subject} has the schema {registry.by_subject(subject).id}"
    except NotRegisteredError:
        found = f"it responds, but has no subject {subject}"
    except Busy as error:
        return Finding("registry", "error", str(error), "check registry")
    return Finding("registry", "ok", found)


def schema_finding(encoder: Encoder) -> Finding:
    """Check that a sink's schema is registered and can be used."""
    try:
        encoder.current()
    except Busy as error:
        return Finding("registry", "error", str(error), "check registry, subject and schema")
    return Finding("registry", "ok", f"messages are written with the schema {encoder.schema_id}")
