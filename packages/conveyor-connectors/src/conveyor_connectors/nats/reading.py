"""Reads a retained stream by sequence, through a temporary consumer without acknowledgements."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from datetime import datetime
from typing import Any

from conveyor_connectors.nats.messages import MICROSECOND, Delivery, items_of
from conveyor_connectors.nats.pulling import SECOND_NS, pull, selection, stream_state
from conveyor_connectors.nats.session import Session
from conveyor_connectors.nats.settings import SourceSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.queues.streams import (
    EPOCH,
    SEEK,
    landmark,
    report_loss,
    starting_point,
)
from conveyor_sdk import Advance, Backlog, Busy, Context, Reject
from conveyor_sdk.positions.log_offsets import Log

INACTIVE_S = 120
"""The server then deletes the consumer, and the source resumes with a new one."""


def _microseconds(time: str) -> int:
    return (datetime.fromisoformat(time) - EPOCH) // MICROSECOND


def _log(sequence: int, microseconds: int) -> Log:
    """Identify a stream by the time of a message. After a reset, earlier sequences are newer."""
    return Log(b"nats:%d:%d" % (sequence, microseconds))


def _end_of(state: Any) -> int:
    time = max(_microseconds(state["first_ts"]), _microseconds(state["last_ts"]))
    return _log(state["last_seq"], time).offset(state["last_seq"] + 1)


class StreamReader:
    """The reader of one source stage."""

    def __init__(self, config: SourceSettings, policy: Policy) -> None:
        self._config, self._policy, self._stream = config, policy, config.stream

    async def read(self, resume: int | None, ctx: Context) -> AsyncIterator[object]:
        """The source's generator."""
        config = self._config
        point = starting_point(config.start, resume, ctx)
        async with aclosing(await Session.open(config, self._policy)) as session:
            state = await stream_state(session, config)
            end, delivered = _end_of(state), 0
            if point == "latest" or (not resume and not state["messages"]):
                yield Advance(point := end)
            # 0 until the first message, if the server chooses where to start.
            offset = self._verified(point, state, landmark(resume)) if isinstance(point, int) else 0
            async with (
                self._consumer(session, offset or point) as consumer,
                aclosing(pull(session, consumer)) as batches,
            ):
                while config.watch or offset < end:
                    if not (messages := await anext(batches)):
                        # `state` predates the empty pull, so the consumer has seen all of it.
                        if await self._is_drained(session, consumer, delivered):
                            seen, state = state, await stream_state(session, config)
                            offset = max(self._verified(offset, state), _end_of(seen))
                            yield Advance(offset)
                            yield Backlog(0)
                        continue
                    last, delivered = Delivery.of(messages[-1]), delivered + len(messages)
                    self._check_count(last.consumer_sequence, delivered)
                    items = items_of(messages, self._stream, config.format)
                    if offset and (gap := _first_gap(offset, items)):
                        self._verified(gap, state := await stream_state(session, config))
                    log = _log(last.sequence, last.nanoseconds // 1000)
                    items[0] = items[0][0], log.offset(items[0][1])
                    for item in items:
                        yield item
                    yield Backlog(last.pending)
                    offset = last.sequence + 1

    @asynccontextmanager
    async def _consumer(self, session: Session, point: int | str | datetime) -> AsyncIterator[Any]:
        settings = selection(point, self._config.subject) | {
            "description": "Conveyor source",
            "ack_policy": "none",
            "mem_storage": True,
            "num_replicas": 1,
            "inactive_threshold": INACTIVE_S * SECOND_NS,
        }
        stream = self._stream
        made = await session.api(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=settings)
        try:
            yield made
        finally:
            with suppress(Busy), session.replies(1) as (reply,):
                await session.publish(
                    f"$JS.API.CONSUMER.DELETE.{stream}.{made['name']}", b"", reply
                )

    async def _is_drained(self, session: Session, consumer: Any, delivered: int) -> bool:
        info = await session.api(f"CONSUMER.INFO.{self._stream}.{consumer['name']}")
        self._check_count(info["delivered"]["consumer_seq"], delivered)
        return not info["num_pending"]

    def _check_count(self, sent: int, received: int) -> None:
        if sent != received:
            raise Busy(f"messages of {self._stream} were lost in transit; rereading them", after=0)

    def _verified(self, offset: int, state: Any, mark: tuple[int, int] | None = None) -> int:
        """Return where reading continues.

        Raises:
            Reject: The stream no longer has the offset.
        """
        first: int = state["first_seq"]
        is_reset = bool(
            mark
            and state["messages"]
            and first <= mark[0]
            and _microseconds(state["first_ts"]) > mark[1]
        )
        if is_reset or offset > state["last_seq"] + 1:
            raise Reject(
                f"the NATS stream {self._stream} was recreated or reset, so the position {offset} "
                f"does not apply to its messages, which end at {state['last_seq']}. {SEEK}."
            )
        if 0 < offset < first:
            lost = f"messages {offset} to {first - 1} of the stream {self._stream}"
            report_loss(f"NATS removed {lost} before they were read", self._config.trimmed)
            return first
        return offset


def _first_gap(offset: int, items: list[tuple[Any, int]]) -> int:
    """Return the first sequence from `offset` on that the items skip, or 0."""
    if items[-1][1] - offset + 1 == len(items):
        return 0
    return next(expected for expected, item in enumerate(items, offset) if item[1] != expected)
