"""Publishes records for the `nats` sink, and waits until a stream has stored each."""

from __future__ import annotations

import hashlib

import msgspec

from conveyor_connectors.nats.messages import headers_to_send
from conveyor_connectors.nats.session import NO_RESPONDERS, Response, Session
from conveyor_connectors.nats.settings import SinkSettings, subject_template
from conveyor_connectors.shared.queues.payloads import outgoing
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Context, Partial, Record, Reject

SUBJECT_BYTES_MAX = 3072
"""By default the server disconnects a client whose protocol line exceeds 4 KiB."""
_TOO_LARGE = (10054, 10097)
"""JetStream's error codes for the size of a message and of its headers."""


class _Error(msgspec.Struct):
    err_code: int = 0
    description: str = ""


class _Confirmation(msgspec.Struct):
    stream: str
    seq: int = 0
    error: _Error | None = None


class Publisher:
    """The writer of one sink stage. It handles one call at a time."""

    def __init__(self, config: SinkSettings, stage: Stage) -> None:
        self._config, self._stage = config, stage
        self._subject = subject_template(config.subject)
        self._session: Session | None = None

    async def aclose(self) -> None:
        """Close the connection."""
        session, self._session = self._session, None
        if session is not None:
            await session.aclose()

    async def write(self, records: list[Record[bytes]], ctx: Context) -> None:
        """The sink's handler."""
        session = self._session = self._session or await Session.open(
            self._config, self._stage.policy
        )
        # A stream deduplicates across subjects, and two stages can receive the same record ID.
        scope = f"{self._stage.pipeline} {self._stage.storage} {ctx.incarnation} ".encode()
        failures: dict[int, Exception] = {}
        subjects = {}
        try:
            with session.replies(len(records)) as replies:
                for index, record_id in enumerate(ctx.record_ids):
                    try:
                        subjects[index] = await self._send(
                            session, records[index], scope + record_id, replies[index]
                        )
                    except Reject as error:
                        failures[index] = error
                for index, subject in subjects.items():
                    if failure := _failure(await session.response(replies[index]), subject):
                        failures[index] = failure
        except BaseException:
            await self.aclose()
            raise
        if failures:
            raise Partial(failures)

    async def _send(
        self, session: Session, record: Record[bytes], identity: bytes, reply: str
    ) -> str:
        payload = outgoing(record.value, self._config.format)
        subject, headers = self._subject.render(payload), headers_to_send(record.headers)
        headers["Nats-Msg-Id"] = hashlib.sha256(identity + payload).hexdigest()[:32]
        if len(subject.encode()) > SUBJECT_BYTES_MAX:
            raise Reject(f"the subject {subject[:80]}... exceeds {SUBJECT_BYTES_MAX} bytes")
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        if (size := len(payload) + len(f"NATS/1.0\r\n{lines}\r\n".encode())) > session.max_payload:
            raise Reject(
                f"the message has {size} bytes with its headers, but the limit is "
                f"{session.max_payload}; raise the server's max_payload"
            )
        await session.publish(subject, payload, reply, headers)
        return subject


def _failure(response: Response, subject: str) -> Exception | None:
    if response.status.startswith(NO_RESPONDERS):
        return Busy(f"no NATS stream stores {subject}; create one, or correct subject", after=1)
    try:
        found = msgspec.json.decode(response.payload, type=_Confirmation)
    except ValueError:
        return Busy(
            f"a subscriber other than a stream responds on {subject}; use another subject", after=1
        )
    if found.error is None and found.seq:
        return None
    error = found.error or _Error(description="an earlier attempt is in progress")
    reason = (
        f"the NATS stream {found.stream} rejected a message: {error.description}; check its limits"
    )
    return Reject(reason) if error.err_code in _TOO_LARGE else Busy(reason, after=1)
