"""Client histories and the sequential specifications that they are checked against.

A history is a list of `Operation` objects timed on one clock. A `Model` gives the results of a
system without concurrency. The `linearizability` module compares the two.

A model must be deterministic, and its states must be hashable. An operation with an unknown outcome
has no result and no end time, because it may take effect at any later time or never.

See Herlihy and Wing, "Linearizability: a correctness condition for concurrent objects" (1990).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from conveyor_raft.errors import CommandRejected
from conveyor_raft.machines.base import Entry, StateMachine
from conveyor_raft.machines.key_value import KeyValueCommand, KeyValueOperation, KeyValueResult
from conveyor_raft.machines.snapshotting import restore_bytes, snapshot_bytes


@dataclass(frozen=True, slots=True)
class Operation:
    """One call by a client.

    All times come from one clock. Equal times imply no order.

    Attributes:
        returned: The time of the response, or None if the outcome is unknown. In that case `result`
            is ignored.
        index: The log index at which the system reports that the call took effect, or that a read
            observed. It is an optional hint and is always verified.
    """

    client: int
    command: Any
    result: Any
    invoked: int
    returned: int | None
    key: Hashable = None
    index: int | None = None
    reads: bool = False

    def __str__(self) -> str:
        until = "unknown" if self.returned is None else str(self.returned)
        what = "" if self.returned is None else f" -> {self.result!r}"
        where = "" if self.index is None else f" at index {self.index}"
        return f"client {self.client} [{self.invoked}..{until}]{where}: {self.command!r}{what}"


class Model(ABC):
    """The sequential specification of one key. States are hashable and immutable."""

    @abstractmethod
    def initial(self) -> Hashable:
        """Return the state before any operation."""

    @abstractmethod
    def step(self, state: Any, command: Any) -> tuple[Any, Any]:
        """Return the state after the command and the expected result."""

    def only_reads(self, command: Any, result: Any) -> bool:
        """Return whether a command with this result leaves every possible state unchanged.

        A write of the current value does not qualify, because it would change other states. The
        default is False.
        """
        return False

    def without_idle(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Drop operations with unknown outcomes that cannot affect the verdict.

        An override must give the same verdict with and without them. The default keeps all
        operations.
        """
        return operations


class RegisterModel(Model):
    """A register with `("read",)`, `("write", value)` and `("cas", expected, value)`.

    A read returns the value, a write returns None, and a compare-and-set returns the previous
    value.
    """

    def initial(self) -> Hashable:
        """Return None, the value of an unwritten register."""
        return None

    def step(self, state: Any, command: Any) -> tuple[Any, Any]:
        """Perform one command."""
        match command:
            case ("read",):
                return state, state
            case ("write", value):
                return value, None
            case ("cas", expected, value):
                return (value if state == expected else state), state
        raise ValueError(f"{command!r} is no command of a register")

    def only_reads(self, command: Any, result: Any) -> bool:
        """Return whether the command is a read or a failed compare-and-set."""
        return bool(command[0] == "read" or (command[0] == "cas" and result != command[1]))

    def without_idle(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Drop unknown reads, and unknown writes of values never observed or expected."""
        return _without_unseen(operations, _register_writes, _register_sees)


class KeyValueModel(Model):
    """An independent model of one `KeyValueStateMachine` key. None means absent."""

    def initial(self) -> Hashable:
        """Return None: the key is absent."""
        return None

    def step(self, state: Any, command: KeyValueCommand) -> tuple[Any, Any]:
        """Perform one command."""
        after = command.value
        if command.operation is KeyValueOperation.COMPARE_AND_SET and state != command.expected:
            after = state
        return after, KeyValueResult(after != state, state)

    def only_reads(self, command: Any, result: Any) -> bool:
        """Return whether the result reports that nothing changed."""
        return not bool(result.changed)

    def without_idle(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Drop unknown writes of values that were never observed or expected."""
        return _without_unseen(operations, _key_value_writes, _key_value_sees)


class StateMachineModel(Model):
    """Uses a deterministic state machine as its own specification.

    The states of the model are snapshots. A rejected command has the result `("refused", code)`. If
    the machine reads an entry's time or index, pass the log `Entry` as the command; other commands
    are applied at index 1 and time 0.
    """

    def __init__(self, factory: Callable[[], StateMachine[Any, Any, Any]]) -> None:
        """Create the model from a state machine factory."""
        self._machine = factory()
        self._initial = snapshot_bytes(self._machine.snapshot())
        self._state = self._initial

    def initial(self) -> Hashable:
        """Return the snapshot of a new machine."""
        return self._initial

    def step(self, state: Any, command: Any) -> tuple[Any, Any]:
        """Restore the state into a machine and apply the command."""
        machine = self._machine
        if state != self._state:
            restore_bytes(machine, state)
        entry = replace(command) if isinstance(command, Entry) else Entry(1, 1, 0, command)
        try:
            result = machine.apply(entry)
        except CommandRejected as refusal:
            result = refused(refusal)
        self._state = snapshot_bytes(machine.snapshot())
        return self._state, result


def refused(refusal: CommandRejected) -> tuple[str, str]:
    """Convert a state machine's rejection to a comparable result."""
    return "refused", refusal.code


_NOTHING = object()


def _without_unseen(
    operations: Sequence[Operation],
    writes: Callable[[Any], Any],
    sees: Callable[[Operation], Iterable[Any]],
) -> Sequence[Operation]:
    """Drop unknown operations whose value no retained operation observed or expected.

    This is sound if every operation that reads the state returns what it found and blind writes
    ignore the state. Removing such an operation from a linearization then changes no result.
    """
    kept = [operation for operation in operations if operation.returned is not None]
    left = [operation for operation in operations if operation.returned is None]
    seen = {value for operation in kept for value in sees(operation)}
    while True:
        useful = [one for one in left if writes(one.command) in seen]
        if not useful:
            return kept
        left = [one for one in left if writes(one.command) not in seen]
        kept += useful
        seen.update(value for one in useful for value in sees(one))


def _register_writes(command: Any) -> Any:
    return _NOTHING if command[0] == "read" else command[-1]


def _register_sees(operation: Operation) -> Iterable[Any]:
    command = operation.command
    if command[0] == "cas":
        yield command[1]
    if operation.returned is not None and command[0] != "write":
        yield operation.result


def _key_value_writes(command: KeyValueCommand) -> Any:
    return command.value


def _key_value_sees(operation: Operation) -> Iterable[Any]:
    if operation.command.operation is KeyValueOperation.COMPARE_AND_SET:
        yield operation.command.expected
    if operation.returned is not None:
        yield operation.result.previous
