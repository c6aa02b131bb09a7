"""Conformance checks for state machines.

```python
@pytest.mark.parametrize("check", MACHINE_CHECKS, ids=lambda check: check.__name__)
async def test_conformance(check):
    await check(MyMachine, [Deposit("ann", 5), Withdraw("bob", 99), ...])
```

Each check takes a factory for empty machines and a few dozen commands, including some that the
machine rejects. The checks cover only the behavior that these commands exercise. `simulate` goes
further, with random commands, crashes and snapshots.

No check can prove that `apply` is independent of clocks, randomness and the iteration order of
sets; they only detect runs that differ. Run them with several values of `PYTHONHASHSEED`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from conveyor_raft.errors import CommandRejected
from conveyor_raft.machines.base import BatchStateMachine, Entry, StateMachine
from conveyor_raft.machines.codecs import command_codec
from conveyor_raft.machines.results import PlainResults, ResultCodec
from conveyor_raft.machines.snapshotting import restore_bytes, snapshot_bytes
from conveyor_raft.testing.expectations import NotKept, expect

Machine = StateMachine[Any, Any, Any]
MakeMachine = Callable[[], Machine]
MachineCheck = Callable[[MakeMachine, Sequence[Any]], Awaitable[None]]


async def commands_are_the_same_after_their_way_through_the_log(
    make: MakeMachine, commands: Sequence[Any]
) -> None:
    """Check that encoding and decoding a command preserves it and its bytes."""
    codec = command_codec(make())
    for command in commands:
        data = codec.encode_command(command)
        again = codec.decode_command(data)
        expect(again, command, "a command after its way through the log")
        expect(codec.encode_command(again), data, f"the bytes of {command!r}")


async def equal_entries_give_equal_results_and_equal_states(
    make: MakeMachine, commands: Sequence[Any]
) -> None:
    """Check that two independent machines produce equal results and snapshot bytes."""
    one, other = make(), make()
    for entry in _entries(make, commands):
        expect(_apply(other, entry), _apply(one, entry), f"the result of entry {entry.index}")
        expect(_bytes(other), _bytes(one), f"the state after entry {entry.index}")


async def a_restored_machine_goes_on_as_the_first_one(
    make: MakeMachine, commands: Sequence[Any]
) -> None:
    """Check that a machine restored over other state behaves like the original."""
    entries = _entries(make, commands)
    for cut in {0, 1, len(entries) // 2, len(entries)}:
        first, second = make(), make()
        for entry in entries[:cut]:
            _apply(first, entry)
        for entry in entries[: cut // 2 + 1]:
            _apply(second, entry)
        data = _bytes(first)
        restore_bytes(second, data)
        expect(_bytes(second), data, f"the state restored after entry {cut}")
        for entry in entries[cut:]:
            expect(_apply(second, entry), _apply(first, entry), f"entry {entry.index}, restored")
        expect(_bytes(second), _bytes(first), "the state in the end")


async def a_snapshot_is_of_one_moment(make: MakeMachine, commands: Sequence[Any]) -> None:
    """Check that a snapshot neither changes the state nor reflects later entries.

    A snapshot writer runs in another thread, as it does in a node.
    """
    machine, entries = make(), _entries(make, commands)
    half = len(entries) // 2
    for entry in entries[:half]:
        _apply(machine, entry)
    data = _bytes(machine)
    expect(_bytes(machine), data, "a second snapshot of the same state")
    captured = machine.snapshot()
    for entry in entries[half:]:
        _apply(machine, entry)
    written = await asyncio.to_thread(snapshot_bytes, captured)
    expect(written, data, "a snapshot that was written later")


async def a_refused_command_changes_nothing(make: MakeMachine, commands: Sequence[Any]) -> None:
    """Check that a command that raises `CommandRejected` leaves the state unchanged."""
    machine = make()
    for entry in _entries(make, commands):
        before = _bytes(machine)
        try:
            machine.apply(entry)
        except CommandRejected as refusal:
            words = f"the state after entry {entry.index} was refused ({refusal})"
            expect(_bytes(machine), before, words)


async def results_can_be_given_a_second_time(make: MakeMachine, commands: Sequence[Any]) -> None:
    """Check that results can be serialized, which client sessions require."""
    machine = make()
    codec: ResultCodec = machine if isinstance(machine, ResultCodec) else PlainResults()
    for entry in _entries(make, commands):
        try:
            result = machine.apply(entry)
        except CommandRejected:
            continue
        try:
            data = codec.encode_result(result)
        except TypeError as error:
            raise NotKept(
                f"the result of entry {entry.index}: {error}; give the machine encode_result and"
                " decode_result"
            ) from error
        again = codec.decode_result(data)
        expect(again, result, f"the result of entry {entry.index}, given again")


async def batches_do_what_single_entries_do(make: MakeMachine, commands: Sequence[Any]) -> None:
    """Check that `apply_batch`, if defined, matches `apply` for any batch size."""
    batched = make()
    if not isinstance(batched, BatchStateMachine):
        return
    entries = _entries(make, commands)
    single = make()
    promised = [_apply(single, entry) for entry in entries]
    for size in (1, 2, 7, len(entries)):
        machine = make()
        assert isinstance(machine, BatchStateMachine)
        found: list[Any] = []
        for start in range(0, len(entries), size):
            outcomes = machine.apply_batch(entries[start : start + size])
            found += [_comparable(outcome) for outcome in outcomes]
        expect(found, promised, f"the results of batches of {size}")
        expect(_bytes(machine), _bytes(single), f"the state after batches of {size}")


MACHINE_CHECKS: tuple[MachineCheck, ...] = (
    commands_are_the_same_after_their_way_through_the_log,
    equal_entries_give_equal_results_and_equal_states,
    a_restored_machine_goes_on_as_the_first_one,
    a_snapshot_is_of_one_moment,
    a_refused_command_changes_nothing,
    results_can_be_given_a_second_time,
    batches_do_what_single_entries_do,
)


def _entries(make: MakeMachine, commands: Sequence[Any]) -> list[Entry[Any]]:
    """Return entries as a node builds them, with decoded commands and advancing time."""
    codec = command_codec(make())
    return [
        Entry(index, 1 + index // 10, 1_000 * index, codec.decode_command(data))
        for index, data in enumerate(map(codec.encode_command, commands), 1)
    ]


def _apply(machine: Machine, entry: Entry[Any]) -> Any:
    try:
        return machine.apply(Entry(entry.index, entry.term, entry.timestamp_ms, entry.command))
    except CommandRejected as refusal:
        return _comparable(refusal)


def _comparable(outcome: Any) -> Any:
    if isinstance(outcome, CommandRejected):
        return "refused", outcome.code, outcome.message
    return outcome


def _bytes(machine: Machine) -> bytes:
    return snapshot_bytes(machine.snapshot())
