"""The futures of pending reads and leadership transfers.

Every future completes: from the core's output, with an error that tells the caller what to do, or
when the node stops. That includes requests that are still in the driver's inbox.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import (
    LogIndex,
    NodeId,
    ReadOutcome,
    ReadReady,
    Refused,
    TransferOutcome,
    Transferred,
)
from conveyor_raft.errors import NoQuorum, RaftError, TooStale, TransferFailed
from conveyor_raft.requests.waiters import ResultFuture, fail


class Contact(Protocol):
    """The part of a core that determines how stale the state can be."""

    @property
    def contact_ms(self) -> int | None:
        """The time of the last contact with the leader or, on the leader, with a quorum."""
        ...

    @property
    def applied_index(self) -> LogIndex:
        """The highest applied index."""
        ...

    @property
    def commit_index(self) -> LogIndex:
        """The highest committed index."""
        ...


def check_staleness(core: Contact, seconds: float) -> None:
    """Raise `TooStale` if the state may be more than `seconds` old."""
    contact_ms = core.contact_ms
    now_ms = asyncio.get_running_loop().time() * 1000
    if contact_ms is None or now_ms - contact_ms > seconds * 1000:
        raise TooStale(f"this node has not heard from its leader in the last {seconds:g} s")
    if core.applied_index < core.commit_index:
        raise TooStale(
            f"the log is committed up to index {core.commit_index}, but this node has applied it "
            f"only up to index {core.applied_index}"
        )


class PendingRequests:
    """The pending reads and transfers of one driver.

    `feed` queues an input for the core, and `explain` converts its rejections to exceptions.
    """

    def __init__(
        self,
        core: RaftCore,
        feed: Callable[[Callable[[], object]], None],
        explain: Callable[[Refused], RaftError],
    ) -> None:
        self._core = core
        self._feed = feed
        self._explain = explain
        self._tokens = 0
        self._by_token: dict[int, ResultFuture] = {}
        self._open: set[ResultFuture] = set()

    def read(self, *, lease: bool) -> ResultFuture:
        """Return a future that completes when this node's state is current enough to read."""
        future = self._new()
        self._feed(partial(self._ask_read, future, lease))
        return future

    def check_staleness(self, seconds: float) -> None:
        """Check that the state is at most `seconds` old.

        Raises:
            TooStale: The node has not heard from the leader (or, as leader, from a quorum) in that
                time, or it has not applied all committed entries.
        """
        check_staleness(self._core, seconds)

    def transfer(self, to: NodeId | None) -> ResultFuture:
        """Start a leadership transfer and return a future for the new leader's ID."""
        future = self._new()
        self._feed(partial(self._ask_transfer, future, to))
        return future

    def answer_reads(self, outcomes: Iterable[tuple[int, ReadOutcome]]) -> None:
        """Complete the futures of finished reads."""
        for token, outcome in outcomes:
            future = self._by_token.pop(token)
            if future.done():
                continue
            if isinstance(outcome, ReadReady):
                future.set_result(outcome.index)
            else:
                future.set_exception(NoQuorum(f"the read could not be confirmed: {outcome.reason}"))

    def answer_transfers(self, outcomes: Iterable[tuple[int, TransferOutcome]]) -> None:
        """Complete the futures of finished transfers."""
        for token, outcome in outcomes:
            future = self._by_token.pop(token)
            if future.done():
                continue
            if isinstance(outcome, Transferred):
                future.set_result(outcome.leader_id)
            else:
                future.set_exception(TransferFailed(outcome.reason))

    def fail_all(self, error: RaftError) -> None:
        """Fail all pending requests."""
        fail(tuple(self._open), error)
        self._by_token.clear()

    def _new(self) -> ResultFuture:
        future: ResultFuture = asyncio.get_running_loop().create_future()
        self._open.add(future)
        future.add_done_callback(self._open.discard)
        return future

    def _ask_read(self, future: ResultFuture, lease: bool) -> None:
        self._tokens += 1
        self._take_up(future, self._core.read(token=self._tokens, lease=lease))

    def _ask_transfer(self, future: ResultFuture, to: NodeId | None) -> None:
        self._tokens += 1
        self._take_up(future, self._core.transfer(to, token=self._tokens))

    def _take_up(self, future: ResultFuture, answer: Refused | NodeId | None) -> None:
        if isinstance(answer, Refused):
            fail([future], self._explain(answer))
        else:
            self._by_token[self._tokens] = future
