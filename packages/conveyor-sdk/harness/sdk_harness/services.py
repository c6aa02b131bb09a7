"""The handlers of the simulated pipeline, and a reference calculation of their results.

A transform counts words. For the n-th occurrence of a word it emits n % 3 outputs, so a lost or
duplicated record changes later outputs. Each call gives its outputs a unique stamp. Handlers fail
only after they have made a change.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, NamedTuple

from conveyor_sdk import Partial, Reject, sink, transform
from conveyor_sdk.databases import Database, PendingRows
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.state import State
from sdk_harness.processes import Process

BAD_WORD = "bad"
"""The word that the transform rejects."""
BAD_RANK = 4
"""The occurrence of a word whose outputs the sink rejects."""
CREATE = "CREATE TABLE written (row TEXT)"

Value = dict[str, Any]


class Reckoning(NamedTuple):
    """The expected result of a pipeline.

    Attributes:
        rows: The number of rows for each word, rank and output number.
        states: The states by name.
    """

    rows: Counter[tuple[str, int, int]]
    states: dict[str, dict[str, int]]


def reckoned(words: Sequence[str]) -> Reckoning:
    """Return the expected result for these words, which is independent of their order."""
    times = Counter(word for word in words if word != BAD_WORD)
    rows = Counter(
        (word, rank, copy)
        for word, last in times.items()
        for rank in range(1, last + 1)
        for copy in range(rank % 3)
        if rank != BAD_RANK
    )
    odd = {word: last for word, last in times.items() if last % 2}
    return Reckoning(rows, {"times": dict(times), "odd": odd, "recent": dict(times)})


class Handlers:
    """Declares the services of one world.

    Args:
        batched: Whether the sink takes batches.
    """

    def __init__(self, *, batched: bool) -> None:
        self._batched = batched
        self._stamps = count()

    def counting(self, database: Database, process: Process) -> CalledService:
        """Return the transform."""

        def counted(value: Value, state: State) -> Iterator[Value]:
            word = value["word"]
            times, odd = state.values("times"), state.values("odd")
            recent = state.values("recent", kept="1d")
            times.add({word: 1})
            recent[word] = recent.get(word, 0) + 1
            rank = times[word]
            if odd.pop(word, None) is None:
                odd[word] = rank
            if process.happens("a handler saves"):
                state.save()
            for copy in range(rank % 3):
                yield value | {"rank": rank, "copy": copy, "made": next(self._stamps)}
            if word == BAD_WORD:
                raise Reject("a bad word")
            if process.happens("a handler fails"):
                raise ConnectionError("for now")

        return transform(database=database)(counted)

    def writing(self, database: Database, process: Process) -> CalledService:
        """Return the sink."""

        def add(value: Value, db: Any) -> None:
            row = json.dumps(value | {"written": next(self._stamps)})
            if isinstance(db, PendingRows):
                db.write(row)
            else:
                db.execute("INSERT INTO written VALUES (?)", (row,))
            if process.happens("a handler fails"):
                raise ConnectionError("for now")

        def one(value: Value, db: Any) -> None:
            add(value, db)
            if value["rank"] == BAD_RANK:
                raise Reject("a bad rank")

        def many(values: list[Value], db: Any) -> None:
            failed: dict[int, Exception] = {}
            for place, value in enumerate(values):
                if value["rank"] == BAD_RANK:
                    failed[place] = Reject("a bad rank")
                elif process.happens("a handler fails"):
                    failed[place] = ConnectionError("for now")
                else:
                    add(value, db)
            if failed:
                raise Partial(failed)

        handler: Callable[..., None] = many if self._batched else one
        return sink(database=database)(handler)
