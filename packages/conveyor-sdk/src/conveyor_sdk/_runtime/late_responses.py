"""Keeps the results of handlers that finish after their call was cancelled.

When a call times out, the sidecar cancels and repeats it. A handler in a thread cannot be
interrupted, so it completes its records without the sidecar knowing. The process therefore caches
each record's response by record ID, and returns it on redelivery without calling the handler. A
redelivered record that a handler is still processing waits for it, so no record is in two handlers
at once.

The cache is local: other instances of the service do not see it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Hashable, Mapping, Sequence
from typing import Any

from conveyor_sdk.handlers.calls.call_parts import Part, joined, part_of, single_answers

RECORDS_MAX = 10_000
"""The maximum number of cached records. The oldest are evicted and would be handled again."""
BYTES_MAX = 32 * 2**20
"""The maximum total size of the cached responses."""

_Key = tuple[Hashable, bytes]
"""The calling stage and a record's ID."""


class LateResponses:
    """One server's cache of the records whose calls were cancelled."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.known: dict[_Key, bytes] = {}
        """The response for each record, oldest first."""
        self.running: dict[_Key, threading.Event] = {}
        """For each record that is still being handled, an event that is set when the handler
        returns.
        """
        self._size = 0

    def remember(self, answers: Mapping[_Key, bytes]) -> None:
        """Cache responses. The caller must hold the lock."""
        for key, answer in answers.items():
            self.take(key)
            self.known[key] = answer
            self._size += len(answer)
        while len(self.known) > RECORDS_MAX or self._size > BYTES_MAX:
            self.take(next(iter(self.known)))

    def take(self, key: _Key) -> bytes | None:
        """Remove and return a record's response, if any. The caller must hold the lock."""
        answer = self.known.pop(key, None)
        self._size -= len(answer or b"")
        return answer


class ThreadCall:
    """A call, or a part of one, whose handler runs in a thread.

    Args:
        late: The server's cache.
        caller: The service and the stage that calls it.
        request: A request to a transform or sink.
        lineages: Returns the IDs of its records, if it has any. Called only when they are needed.
        answer: Calls the handler with a request.
    """

    def __init__(
        self,
        late: LateResponses,
        caller: Hashable,
        request: Any,
        lineages: Callable[[], Sequence[bytes]],
        answer: Callable[[Any], Coroutine[Any, Any, bytes]],
    ) -> None:
        self._late = late
        self._caller = caller
        self._request = request
        self._lineages = lineages
        self._answer = answer
        self._begun = self._given_up = False
        self._answered: bytes | None = None
        self._ended = threading.Event()

    async def answer(self) -> bytes:
        """Return the response to the call. This blocks, and must run in a worker thread."""
        with self._late.lock:
            self._begun = not self._given_up
        if not self._begun:
            return b""  # The call was cancelled, so the response is discarded.
        try:
            answered = await self._unhandled()
            with self._late.lock:
                self._answered = answered
                if self._given_up and answered is not None:
                    self._remember(answered)
            return answered or b""
        finally:
            self._end()

    def give_up(self) -> None:
        """Mark the call as cancelled, so that its results are cached."""
        with self._late.lock:
            self._given_up = True
            if self._answered is not None:
                self._remember(self._answered)
            elif self._begun and not self._ended.is_set():
                for key in self._keys():
                    self._late.running.setdefault(key, self._ended)

    async def _unhandled(self) -> bytes | None:
        """Handle the records that are not cached. Return None if the call is already cancelled."""
        late = self._late
        if not late.known and not late.running:
            return await self._answer(self._request)
        keys = self._keys()
        with late.lock:
            others = {late.running.get(key, self._ended) for key in keys} - {self._ended}
        for ended in others:
            ended.wait()
        with late.lock:
            if self._given_up:
                return None
            taken = ((place, late.take(key)) for place, key in enumerate(keys))
            answers = {place: answer for place, answer in taken if answer is not None}
        if not answers:
            return await self._answer(self._request)
        if rest := [place for place in range(len(keys)) if place not in answers]:
            part = part_of(self._request, rest)
            answered = await self._answer(part.request)
            for place, one in zip(rest, single_answers(part.request, answered), strict=True):
                answers[place] = one.SerializeToString()
        places = sorted(answers)
        parts = [Part([place], None) for place in places]
        return joined(self._request, parts, [answers[place] for place in places])

    def _end(self) -> None:
        with self._late.lock:
            self._ended.set()
            if self._given_up:
                for key in self._keys():
                    if self._late.running.get(key) is self._ended:
                        del self._late.running[key]

    def _remember(self, answered: bytes) -> None:
        if keys := self._keys():
            answers = zip(keys, single_answers(self._request, answered), strict=True)
            self._late.remember(
                {key: one.SerializeToString() for key, one in answers if not one.failures}
            )

    def _keys(self) -> list[_Key]:
        return [(self._caller, lineage) for lineage in self._lineages()]
