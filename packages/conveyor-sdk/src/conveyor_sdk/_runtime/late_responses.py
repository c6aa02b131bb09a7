"""What a handler has done after its call was given up.

A sidecar that gets no answer in time gives a call up and makes it again. A handler that runs in a
thread cannot be stopped meanwhile: when it returns, its records are handled, and nobody has heard
of it. So the process remembers the answer for each of them by its lineage, and gives it when the
record comes again, without the handler. Records that a handler still has are waited for, so none is
with two handlers at once.

Another instance of the service does not know of them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Hashable, Mapping, Sequence
from typing import Any

from conveyor_sdk.handlers.calls.call_parts import Part, joined, part_of, single_answers

RECORDS_MAX = 10_000
"""Records that are remembered; beyond, the oldest are forgotten and would be handled again."""
BYTES_MAX = 32 * 2**20
"""The same for the bytes of their answers."""

_Key = tuple[Hashable, bytes]
"""The stage that calls, and a record's lineage."""


class LateAnswers:
    """The records of one server whose calls were given up."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.known: dict[_Key, bytes] = {}
        """The answer to each record alone; the oldest first."""
        self.running: dict[_Key, threading.Event] = {}
        """Set when the handler has returned."""
        self._size = 0

    def remember(self, answers: Mapping[_Key, bytes]) -> None:
        """Note what was handled; the caller has the lock."""
        for key, answer in answers.items():
            self.take(key)
            self.known[key] = answer
            self._size += len(answer)
        while len(self.known) > RECORDS_MAX or self._size > BYTES_MAX:
            self.take(next(iter(self.known)))

    def take(self, key: _Key) -> bytes | None:
        """Return the answer to a record, None without one, and forget it; with the lock."""
        answer = self.known.pop(key, None)
        self._size -= len(answer or b"")
        return answer


class ThreadCall:
    """A call, or a part of one, whose handler runs in a thread.

    Args:
        late: Of the server.
        caller: The service and the stage that calls it.
        request: To a transform or a sink.
        lineages: Returns those of its records, if it has any; asked only when they are needed.
        answer: Calls the handler with a request.
    """

    def __init__(
        self,
        late: LateAnswers,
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
        """Return the answer to the call; runs in a thread and blocks it."""
        with self._late.lock:
            self._begun = not self._given_up
        if not self._begun:
            return b""  # nobody hears it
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
        """Nobody waits for the answer any more."""
        with self._late.lock:
            self._given_up = True
            if self._answered is not None:
                self._remember(self._answered)
            elif self._begun and not self._ended.is_set():
                for key in self._keys():
                    self._late.running.setdefault(key, self._ended)

    async def _unhandled(self) -> bytes | None:
        """Have those records handled that are not; None: the call was given up before."""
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
