"""What `conveyor connectors check` tests for the `nats` source and sink."""

from __future__ import annotations

from contextlib import aclosing

from conveyor_connectors.connector import Finding
from conveyor_connectors.nats.durable import existing_consumer
from conveyor_connectors.nats.pulling import stream_state
from conveyor_connectors.nats.session import Session
from conveyor_connectors.nats.settings import SinkSettings, SourceSettings, subject_template
from conveyor_connectors.policy import Policy


async def check_source(config: SourceSettings, policy: Policy) -> list[Finding]:
    """Describe the stream and the durable consumer."""
    async with aclosing(await Session.open(config, policy)) as session:
        state = await stream_state(session, config)
        stream = Finding(f"stream {config.stream}", "ok", f"messages: {state['messages']}")
        if config.consumer is None:
            return [stream]
        subject, info = f"consumer {config.consumer}", await existing_consumer(session, config)
    if info is None:
        return [stream, Finding(subject, "ok", "it does not exist yet; the source creates it")]
    return [stream, Finding(subject, "ok", f"pending messages: {info['num_pending']}")]


async def check_sink(config: SinkSettings, policy: Policy) -> list[Finding]:
    """Find the streams that store the subject."""
    tokens = subject_template(config.subject).filled_with("*").split(".")
    pattern = ".".join("*" if "*" in token else token for token in tokens)
    async with aclosing(await Session.open(config, policy)) as session:
        streams = (await session.api("STREAM.NAMES", subject=pattern))["streams"]
    subject = f"subject {config.subject}"
    if not streams:
        return [Finding(subject, "error", "no stream stores it", "create one, or correct subject")]
    return [Finding(subject, "ok", f"stored by {', '.join(streams)}")]
