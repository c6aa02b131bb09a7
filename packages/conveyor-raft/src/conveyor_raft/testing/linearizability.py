"""A linearizability checker for client histories.

A history is linearizable if each call can be assigned an instant between its invocation and its
response, such that executing the calls sequentially in that order gives the same results. A Raft
cluster guarantees this to its clients, and it can be checked from their observations alone.

```python
verdict = check(KeyValueModel(), operations)
assert verdict, verdict.explain()
```

The checker tries the cheaper method first:

1. **Witness**: if the system reports the log index of each call, that order is verified in one pass
against the observed times and results. Wrong indexes therefore cannot hide a violation. Success
proves linearizability; failure proves nothing.
2. **Search** (Wing and Gong, with Lowe's memoization), key by key: pick a call that may come next
and whose result fits, backtrack at a dead end, and never revisit the same set of calls in the same
state. A read that fits is placed immediately and permanently, because any order that places it
later has an equivalent that places it now.
3. A search that exceeds its step limit returns `UNDECIDED`, which is not a success.

A call with an unknown outcome (`returned` is None) may be placed anywhere after its invocation, or
omitted.

See Wing and Gong, "Testing and verifying concurrent objects" (1993); Lowe, "Testing for
linearizability" (2017); Athalye's Porcupine; and etcd's robustness tests for the witness.
"""

from __future__ import annotations

import enum
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from conveyor_raft.testing.histories import Model, Operation

STEPS_MAX = 5_000_000
_SHOWN = 12


class Answer(enum.Enum):
    """The outcome of a linearizability check."""

    LINEARIZABLE = "linearizable"
    VIOLATED = "not linearizable"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check, which is truthy if the history is linearizable.

    Attributes:
        steps: The number of model steps executed.
        prefix: On failure, the longest order that fits.
        stuck: On failure, the call that must come next but does not fit.
        state: On failure, the state that `stuck` would have seen.
    """

    answer: Answer
    steps: int
    key: Hashable = None
    prefix: Sequence[Operation] = ()
    stuck: Operation | None = None
    state: Any = None

    def __bool__(self) -> bool:
        return self.answer is Answer.LINEARIZABLE

    def explain(self) -> str:
        """Return a multi-line explanation of the verdict."""
        lines = [f"{self.answer.value} after {self.steps:,} steps"]
        if self.answer is not Answer.LINEARIZABLE:
            lines[0] += f", key {self.key!r}"
            hidden = len(self.prefix) - _SHOWN
            if hidden > 0:
                lines.append(f"  {hidden} operations that fit, then")
            lines += [f"  fits      {one}" for one in self.prefix[-_SHOWN:]]
            lines.append(f"  state     {self.state!r}")
        if self.stuck is not None:
            lines.append(f"  does not  {self.stuck}")
        return "\n".join(lines)


def check(model: Model, operations: Iterable[Operation], *, steps_max: int = STEPS_MAX) -> Verdict:
    """Check whether a history is linearizable.

    The order of the log indexes is tried first. If that fails, the checker searches key by key for
    at most `steps_max` steps.
    """
    history = list(operations)
    witness = check_witness(model, history)
    if witness is not None and witness:
        return witness
    return check_by_search(model, history, steps_max=steps_max)


def check_witness(model: Model, operations: Sequence[Operation]) -> Verdict | None:
    """Check the order of the log indexes; return None if a completed call has none.

    Calls with an unknown outcome and no index are assumed to have had no effect. A failure rules
    out only this order.
    """
    ordered = [one for one in operations if one.index is not None]
    if any(one.returned is not None and one.index is None for one in operations):
        return None
    ordered.sort(key=_place)
    states: dict[Hashable, Any] = {}
    newest = 0  # The latest invocation so far.
    for steps, one in enumerate(ordered, 1):
        key = one.key
        state = states[key] if key in states else model.initial()
        after, result = model.step(state, one.command)
        newest = max(newest, one.invoked) if steps > 1 else one.invoked
        if one.returned is not None and (one.returned < newest or result != one.result):
            before = [other for other in ordered[: steps - 1] if other.key == key]
            return Verdict(Answer.VIOLATED, steps, key, before, one, state)
        states[key] = after
    return Verdict(Answer.LINEARIZABLE, len(ordered))


def check_by_search(
    model: Model, operations: Iterable[Operation], *, steps_max: int = STEPS_MAX
) -> Verdict:
    """Search for a valid order key by key, stopping at the first key that has none."""
    by_key: dict[Hashable, list[Operation]] = {}
    for one in operations:
        by_key.setdefault(one.key, []).append(one)
    steps = 0
    for key, history in by_key.items():
        verdict = _Search(model, key, history, steps_max - steps).run()
        steps += verdict.steps
        if not verdict:
            return verdict
    return Verdict(Answer.LINEARIZABLE, steps)


def _place(one: Operation) -> tuple[int, bool, int]:
    assert one.index is not None
    return one.index, one.reads, one.invoked


class _Search:
    """The search for one key, over a time-ordered linked list of calls and returns.

    Node 2n + 1 is the call and node 2n + 2 the return of operation n; node 0 is the head. A placed
    operation is unlinked. The candidates for the next place precede the first remaining return.
    Unknown operations have no return and may stay in the list.
    """

    def __init__(
        self, model: Model, key: Hashable, history: Sequence[Operation], steps_max: int
    ) -> None:
        self._model = model
        self._key = key
        self._steps_max = steps_max
        self._operations = sorted(model.without_idle(history), key=_begin)
        self._left = sum(one.returned is not None for one in self._operations)
        self._only_reads = [
            one.returned is not None and model.only_reads(one.command, one.result)
            for one in self._operations
        ]
        # Completed and unknown operations have separate bit sets. Completed ones are placed nearly
        # in order, so `_base` and a few bits identify their set.
        self._bit: list[int] = []
        numbers = [0, 0]
        for one in self._operations:
            unknown = one.returned is None
            self._bit.append(numbers[unknown])
            numbers[unknown] += 1
        size = 2 * len(self._operations) + 1
        self._next = [0] * size
        self._previous = [0] * size
        self._link()
        self._state = model.initial()
        self._base = 0
        self._placed = 0
        self._unknown_placed = 0
        self._steps = 0
        self._order: list[int] = []
        self._best: tuple[list[int], Any, int] = ([], self._state, 0)

    def run(self) -> Verdict:
        """Search until an order is found, all orders fail, or the step limit is reached."""
        nodes, operations = self._next, self._operations
        tried = set()
        # Each choice point holds the depth, the position to resume at, and the placed set.
        choices: list[tuple[int, int, bool, Any, tuple[int, int, int]]] = []
        self._settle()
        cursor, unknown = nodes[0], False  # Completed calls are tried before unknown ones.
        while self._left:
            if self._steps > self._steps_max:
                return self._verdict(Answer.UNDECIDED)
            if cursor & 1:
                number = cursor >> 1
                if (operations[number].returned is None) is unknown:
                    after = self._fit(number)
                    if after is not _NO_FIT:
                        depth, state, placed = len(self._order), self._state, self._set()
                        self._state = after
                        self._place(number)
                        self._settle()
                        configuration = (*self._set(), self._state)
                        if configuration not in tried:
                            tried.add(configuration)
                            choices.append((depth, cursor, unknown, state, placed))
                            cursor, unknown = nodes[0], False
                            continue
                        self._undo(depth, state, placed)
                cursor = nodes[cursor]
            elif not unknown:
                cursor, unknown = nodes[0], True
            else:  # No call before this return can come next.
                if not self._best[2] or len(self._order) > len(self._best[0]):
                    self._best = list(self._order), self._state, cursor
                if not choices:
                    return self._verdict(Answer.VIOLATED)
                depth, cursor, unknown, state, placed = choices.pop()
                self._undo(depth, state, placed)
                cursor = nodes[cursor]
        return Verdict(Answer.LINEARIZABLE, self._steps)

    def _link(self) -> None:
        events = []
        for number, one in enumerate(self._operations):
            events.append((one.invoked, 0, 2 * number + 1))
            if one.returned is not None:
                events.append((one.returned, 1, 2 * number + 2))
        last = 0
        for _, _, node in sorted(events):
            self._next[last] = node
            self._previous[node] = last
            last = node
        self._next[last] = 0
        self._previous[0] = last

    def _fit(self, number: int) -> Any:
        """Return the state after the operation, or `_NO_FIT`."""
        self._steps += 1
        one = self._operations[number]
        after, result = self._model.step(self._state, one.command)
        if one.returned is None:  # An unknown no-op explains nothing.
            return _NO_FIT if after == self._state else after
        return after if result == one.result else _NO_FIT

    def _settle(self) -> None:
        """Place every read-only call that may come next and fits."""
        operations, step, state = self._operations, self._model.step, self._state
        nodes, only_reads = self._next, self._only_reads
        cursor = nodes[0]
        while cursor & 1:
            number = cursor >> 1
            following = nodes[cursor]
            if only_reads[number]:
                self._steps += 1
                one = operations[number]
                if step(state, one.command)[1] == one.result:
                    if following == cursor + 1:  # Skip the call's own return.
                        following = nodes[following]
                    self._place(number)
            cursor = following

    def _place(self, number: int) -> None:
        """Unlink an operation and append it to the order."""
        nodes, previous = self._next, self._previous
        call = 2 * number + 1
        before, after = previous[call], nodes[call]
        nodes[before], previous[after] = after, before
        self._order.append(number)
        if self._operations[number].returned is None:
            self._unknown_placed |= 1 << self._bit[number]
            return
        before, after = previous[call + 1], nodes[call + 1]
        nodes[before], previous[after] = after, before
        self._left -= 1
        placed = self._placed | 1 << (self._bit[number] - self._base)
        while placed & 1:
            placed >>= 1
            self._base += 1
        self._placed = placed

    def _undo(self, depth: int, state: Any, placed: tuple[int, int, int]) -> None:
        """Relink the operations beyond `depth`, in reverse order."""
        nodes, previous = self._next, self._previous
        while len(self._order) > depth:
            number = self._order.pop()
            call = 2 * number + 1
            if self._operations[number].returned is not None:
                nodes[previous[call + 1]] = previous[nodes[call + 1]] = call + 1
                self._left += 1
            nodes[previous[call]] = previous[nodes[call]] = call
        self._state = state
        self._base, self._placed, self._unknown_placed = placed

    def _set(self) -> tuple[int, int, int]:
        return self._base, self._placed, self._unknown_placed

    def _verdict(self, answer: Answer) -> Verdict:
        order, state, node = self._best
        prefix = [self._operations[number] for number in order]
        stuck = self._operations[(node - 1) >> 1] if node else None
        return Verdict(answer, self._steps, self._key, prefix, stuck, state)


_NO_FIT = object()


def _begin(one: Operation) -> int:
    return one.invoked
