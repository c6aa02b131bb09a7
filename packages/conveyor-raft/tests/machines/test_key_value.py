"""The key-value state machine: its commands and their stable encoding."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_raft import Entry, KeyValueCommand, KeyValueResult, KeyValueStateMachine
from conveyor_raft.machines import snapshotting
from conveyor_raft.machines.key_value import (
    KeyValueOperation,
    KeyValueWatchOverrun,
    prefix_end,
    watching,
)
from conveyor_raft.machines.key_value.keys import within
from conveyor_raft.testing import memory_cluster, wait_for_leader

put = KeyValueCommand.put


def applied(*commands: KeyValueCommand) -> tuple[KeyValueStateMachine, list[KeyValueResult]]:
    machine = KeyValueStateMachine()
    results = [
        machine.apply(Entry(index, 1, 0, machine.decode_command(machine.encode_command(command))))
        for index, command in enumerate(commands, 1)
    ]
    return machine, results


def test_put_and_delete_report_what_was_there() -> None:
    """The result tells the proposer what its command replaced."""
    machine, results = applied(
        KeyValueCommand.put("a", b"1"),
        KeyValueCommand.put("a", b"2"),
        KeyValueCommand.delete("a"),
        KeyValueCommand.delete("a"),
    )
    assert results == [(True, None), (True, b"1"), (True, b"2"), (False, None)]
    assert machine.state == {}


@pytest.mark.parametrize(
    ("expected", "value", "changed", "state"),
    [
        (b"1", b"2", True, {"a": b"2"}),
        (b"9", b"2", False, {"a": b"1"}),
        (None, b"2", False, {"a": b"1"}),
        (b"1", None, True, {}),
        (b"1", b"1", False, {"a": b"1"}),
    ],
)
def test_compare_and_set(
    expected: bytes | None, value: bytes | None, changed: bool, state: dict[str, bytes]
) -> None:
    """The key changes only if it has the expected value, where None means absent."""
    machine, results = applied(
        KeyValueCommand.put("a", b"1"), KeyValueCommand.compare_and_set("a", expected, value)
    )
    assert results[1] == (changed, b"1")
    assert machine.state == state


def test_an_absent_key_can_be_claimed_once() -> None:
    claim = [KeyValueCommand.compare_and_set("lock", None, owner) for owner in (b"x", b"y")]
    machine, results = applied(*claim)
    assert [result.changed for result in results] == [True, False]
    assert machine.state == {"lock": b"x"}


def test_a_snapshot_restores_everything() -> None:
    """Snapshots keep empty and non-ASCII keys and values, and equal states have equal bytes."""
    machine, _ = applied(
        KeyValueCommand.put("", b"empty key"),
        KeyValueCommand.put("empty value", b""),
        KeyValueCommand.put("ключ", b"\x00\xff"),
    )
    other = KeyValueStateMachine()
    other.restore(snapshot_bytes(machine))
    assert other.state == machine.state
    assert snapshot_bytes(other) == snapshot_bytes(machine)


@pytest.mark.parametrize("data", [b"", b"\x07abc"])
def test_unknown_versions_are_refused(data: bytes) -> None:
    """A command or snapshot of an unknown version is rejected."""
    machine = KeyValueStateMachine()
    with pytest.raises(ValueError, match="run the release that wrote it"):
        machine.decode_command(data)
    with pytest.raises(ValueError, match="run the release that wrote it"):
        machine.restore(data)


GOLDEN = {
    "put": (put("k", b"v"), "01010100 01000000 ffffffff ffffffff 0000000000000000 6b76"),
    "put with a time to live": (
        put("k", b"", ttl_ms=1000),
        "01010100 00000000 ffffffff ffffffff e803000000000000 6b",
    ),
    "delete": (
        KeyValueCommand.delete("k"),
        "01020100 ffffffff ffffffff ffffffff 0000000000000000 6b",
    ),
    "compare and set": (
        KeyValueCommand.compare_and_set("k", b"old", b"new!"),
        "01030100 04000000 03000000 ffffffff 0000000000000000 6b 6e657721 6f6c64",
    ),
    "delete a range": (
        KeyValueCommand.delete_range("a", "c"),
        "01040100 ffffffff ffffffff 01000000 0000000000000000 61 63",
    ),
    "expire": (
        KeyValueCommand.expire(),
        "01050000 ffffffff ffffffff ffffffff 0000000000000000",
    ),
}


@pytest.mark.parametrize(("command", "text"), GOLDEN.values(), ids=GOLDEN)
def test_the_bytes_of_a_command_are_fixed(command: KeyValueCommand, text: str) -> None:
    """Each operation has golden bytes, because commands are stored in logs."""
    machine = KeyValueStateMachine()
    assert machine.encode_command(command).hex() == text.replace(" ", "")
    assert machine.decode_command(bytes.fromhex(text)) == command


def test_there_are_golden_bytes_for_every_operation() -> None:
    assert {command.operation for command, _ in GOLDEN.values()} == set(KeyValueOperation)


@pytest.mark.parametrize("cut", sorted({*range(2, 37)} - {19}))  # A pair ends at byte 19.
def test_a_part_of_a_snapshot_is_refused(cut: int) -> None:
    """A truncated snapshot is rejected and leaves the state unchanged."""
    machine, _ = applied(put("aa", b"11"), put("bb", b"22", ttl_ms=9))
    data = snapshot_bytes(machine)
    assert len(data) == 37
    other, _ = applied(put("kept", b""))
    with pytest.raises(ValueError, match="truncated"):
        other.restore(data[:cut])
    assert other.state == {"kept": b""}


def test_the_bytes_of_a_snapshot_are_fixed() -> None:
    """Snapshots have golden bytes, because they are stored on disk."""
    machine, _ = applied(put("b", b"2", ttl_ms=500), put("a", b""))
    text = "01 0100 00000000 0000000000000000 61 0100 01000000 f401000000000000 62 32"
    assert snapshot_bytes(machine).hex() == text.replace(" ", "")


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (put("k" * 70_000, b""), "the limit is 65535"),
        (put("k", b"", ttl_ms=-1), "ttl_ms is -1"),
        (put("\ud800", b""), "surrogates"),
        ("put k", "is not a KeyValueCommand"),
    ],
)
def test_what_cannot_be_written_is_refused(command: object, words: str) -> None:
    """An invalid command is rejected when it is encoded, before it is proposed."""
    with pytest.raises(ValueError, match=words):
        KeyValueStateMachine().encode_command(command)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: put("a", "text"), r"the value of 'a' is a string; use value.encode"),
        (lambda: put("a", 5), "has type int, but must be bytes"),
        (lambda: put(b"a", b"1"), "the key b'a' is not a string"),
        (lambda: put("a", b"1", ttl_ms=0.5), "must be an integer number of milliseconds"),
        (lambda: KeyValueCommand.compare_and_set("a", "old", b"new"), "is a string"),
        (lambda: KeyValueCommand.delete(None), "the key None is not a string"),
        (lambda: KeyValueCommand.delete_range("a", b"b"), "the key b'b' is not a string"),
    ],
)
def test_a_wrong_type_is_refused_where_the_command_is_made(make, words) -> None:
    with pytest.raises(TypeError, match=words):
        make()


@pytest.mark.parametrize("cut", range(1, 31))
def test_a_command_that_is_cut_short_is_refused(cut: int) -> None:
    machine = KeyValueStateMachine()
    data = machine.encode_command(KeyValueCommand.compare_and_set("k", b"old", b"new"))
    with pytest.raises(ValueError, match=r"truncated|but declares"):
        machine.decode_command(data[:cut])


def test_a_key_expires_by_the_time_of_the_log() -> None:
    """A key expires at the first entry that is late enough, before that entry is applied."""
    machine = KeyValueStateMachine()

    def at(timestamp_ms: int, command: KeyValueCommand) -> KeyValueResult:
        return machine.apply(Entry(1, 1, timestamp_ms, command))

    at(1_000, put("lease", b"x", ttl_ms=500))
    at(1_499, put("other", b"y"))
    assert machine.state == {"lease": b"x", "other": b"y"}
    assert machine.state.expires_ms("lease") == 1_500
    assert at(1_500, KeyValueCommand.compare_and_set("lease", None, b"z")).changed
    at(9_000, put("lease", b"again", ttl_ms=10))
    at(9_001, put("lease", b"for ever"))
    at(99_999, KeyValueCommand.expire())
    assert machine.state == {"lease": b"for ever", "other": b"y"}
    assert machine.state.expires_ms("lease") is None


def test_a_lease_that_is_renewed_often_costs_no_memory() -> None:
    """Superseded expiry times do not accumulate."""
    machine = KeyValueStateMachine()
    for time_ms in range(1_000):
        machine.apply(Entry(1, 1, time_ms, put("lease", b"x", ttl_ms=1_000_000)))
    assert len(machine.state._due) < 100


def test_ranges_are_read_in_order() -> None:
    """Ranges include their start, exclude their end, obey the limit and reflect changes."""
    machine, _ = applied(*(put(key, key.encode()) for key in ("b/2", "a", "b/1", "c", "b")))
    state = machine.state
    assert [key for key, _ in state.range()] == ["a", "b", "b/1", "b/2", "c"]
    assert state.range("b", "b/2") == [("b", b"b"), ("b/1", b"b/1")]
    assert state.prefix("b/", limit=1) == [("b/1", b"b/1")]
    machine.apply(Entry(9, 1, 0, KeyValueCommand.delete("b/1")))
    machine.apply(Entry(10, 1, 0, put("b/0", b"")))
    machine.apply(Entry(11, 1, 0, put("b/1", b"back")))
    assert [key for key, _ in state.prefix("b/")] == ["b/0", "b/1", "b/2"]
    machine.apply(Entry(12, 1, 0, KeyValueCommand.delete_prefix("b")))
    assert state == {"a": b"a", "c": b"c"}


@pytest.mark.parametrize("prefix", ["", "a", "a/", "z\U0010ffff", "\U0010ffff", "\ud7ff"])
def test_the_end_of_a_prefix(prefix: str) -> None:
    """`prefix_end` is the smallest bound above all keys with the prefix."""
    end = prefix_end(prefix)
    assert within(prefix + "\U0010ffff" * 3, prefix, end)
    if end is not None:
        assert end > prefix
        assert not end.startswith(prefix)
        assert end.encode() > (prefix + "\U0010ffff").encode()


# ---------------------------------------------------------------------- against a dict

KEYS = st.sampled_from(["a", "a/1", "a/2", "b", "c"])
VALUES = st.binary(max_size=3)
TTLS = st.sampled_from([0, 0, 5, 50])
COMMANDS = st.one_of(
    st.builds(lambda key, value, ttl: put(key, value, ttl_ms=ttl), KEYS, VALUES, TTLS),
    st.builds(KeyValueCommand.delete, KEYS),
    st.builds(
        lambda key, expected, value, ttl: KeyValueCommand.compare_and_set(
            key, expected, value, ttl_ms=ttl
        ),
        KEYS,
        st.none() | VALUES,
        st.none() | VALUES,
        TTLS,
    ),
    st.builds(KeyValueCommand.delete_range, KEYS, st.none() | KEYS),
    st.builds(KeyValueCommand.delete_prefix, KEYS),
    st.just(KeyValueCommand.expire()),
)


class Model:
    """A model of the documented behaviour: a dict of (value, expiry time)."""

    def __init__(self) -> None:
        self.data: dict[str, tuple[bytes, int | None]] = {}

    def apply(self, now_ms: int, command: KeyValueCommand) -> KeyValueResult:
        self.data = {
            key: (value, end)
            for key, (value, end) in self.data.items()
            if end is None or end > now_ms
        }
        match command.operation:
            case KeyValueOperation.EXPIRE:
                return KeyValueResult(False, None)
            case KeyValueOperation.DELETE_RANGE:
                before = len(self.data)
                self.data = {
                    key: kept
                    for key, kept in self.data.items()
                    if key < command.key or (command.end is not None and key >= command.end)
                }
                return KeyValueResult(len(self.data) < before, None)
        previous = self.data[command.key][0] if command.key in self.data else None
        if command.operation is KeyValueOperation.COMPARE_AND_SET and previous != command.expected:
            return KeyValueResult(False, previous)
        if command.value is None:
            self.data.pop(command.key, None)
        else:
            end = now_ms + command.ttl_ms if command.ttl_ms else None
            self.data[command.key] = command.value, end
        return KeyValueResult(previous != command.value, previous)


@pytest.mark.long
@given(st.lists(st.tuples(COMMANDS, st.integers(0, 20), st.booleans()), max_size=40))
@settings(max_examples=150, deadline=None)
def test_it_does_what_a_dict_would(steps: list[tuple[KeyValueCommand, int, bool]]) -> None:
    """Results, contents, order and expiry match the model, across encoding and snapshots."""
    model, machine, now_ms = Model(), KeyValueStateMachine(), 0
    for index, (command, passed_ms, restart) in enumerate(steps, 1):
        now_ms += passed_ms
        decoded = machine.decode_command(machine.encode_command(command))
        assert decoded == command
        result = machine.apply(Entry(index, 1, now_ms, decoded))
        assert result == model.apply(now_ms, command)
        assert machine.decode_result(machine.encode_result(result)) == result
        if restart:
            data = snapshot_bytes(machine)
            machine = KeyValueStateMachine()
            machine.restore(data)
            assert snapshot_bytes(machine) == data
        pairs = sorted((key, value) for key, (value, _) in model.data.items())
        assert machine.state.range() == pairs
        assert machine.state == dict(pairs)
        assert {key: machine.state.expires_ms(key) for key in model.data} == {
            key: end for key, (_, end) in model.data.items()
        }


# ---------------------------------------------------------------------- watches


@pytest.mark.asyncio
async def test_a_watcher_begins_with_what_is_there_and_sees_every_key_that_changes() -> None:
    """A watcher gets the newest value of each key in its range after any kind of change."""
    machine, _ = applied(put("w/a", b"1"), put("x", b"1"))
    watcher = machine.watch_prefix("w/")
    assert await anext(watcher) == ("w/a", b"1")
    steps = [
        put("w/b", b"1"),
        put("w/b", b"2", ttl_ms=10),
        put("x", b"2"),
        put("w/a", b"1"),
        KeyValueCommand.delete("w/a"),
    ]
    for command in steps:
        machine.apply(Entry(1, 1, 0, command))
    assert [await anext(watcher), await anext(watcher)] == [("w/b", b"2"), ("w/a", None)]
    machine.apply(Entry(2, 1, 50, put("w/c", b"1")))
    machine.apply(Entry(3, 1, 50, KeyValueCommand.delete_prefix("w/")))
    assert [await anext(watcher), await anext(watcher)] == [("w/b", None), ("w/c", None)]
    machine.close()
    assert [change async for change in watcher] == []
    assert [change async for change in machine.watch("x")] == [("x", b"2")]


@pytest.mark.asyncio
async def test_a_restored_snapshot_is_a_change_of_what_it_changes() -> None:
    """Restoring a snapshot reports added, changed and removed keys to watchers."""
    before, _ = applied(put("a", b"1"), put("b", b"1"), put("c", b"1"))
    after, _ = applied(put("b", b"2"), put("c", b"1"), put("d", b"1"))
    watcher = before.watch()
    assert [await anext(watcher) for _ in range(3)] == [("a", b"1"), ("b", b"1"), ("c", b"1")]
    await asyncio.to_thread(before.restore, snapshot_bytes(after))
    await asyncio.sleep(0)
    before.close()
    changes = [change async for change in watcher]
    assert changes == [("a", None), ("b", b"2"), ("d", b"1")]


@pytest.mark.asyncio
async def test_a_watcher_that_is_too_slow_is_told_so(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow watcher gets KeyValueWatchOverrun instead of silently missing changes."""
    monkeypatch.setattr(watching, "PENDING_MAX", 3)
    machine = KeyValueStateMachine()
    watcher = machine.watch()
    for number in range(5):
        machine.apply(Entry(1, 1, 0, put(f"k{number}", b"")))
    with pytest.raises(KeyValueWatchOverrun, match="start a new watch"):
        await anext(watcher)


@pytest.mark.asyncio
async def test_what_was_there_does_not_count_as_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """Initial keys do not count toward the pending limit, and each is reported once."""
    monkeypatch.setattr(watching, "PENDING_MAX", 3)
    machine, _ = applied(*[put(f"k{number}", b"1") for number in range(5)])
    watcher = machine.watch()
    for key in ("new", "k0"):
        machine.apply(Entry(9, 1, 0, put(key, b"2")))
    machine.close()
    changes = [change async for change in watcher]
    assert changes == [*((f"k{n}", b"1") for n in range(1, 5)), ("new", b"2"), ("k0", b"2")]


@pytest.mark.long
@pytest.mark.asyncio
async def test_keys_are_watched_on_any_node_and_the_watch_ends_with_it() -> None:
    """A watch on a follower sees changes, and ends when the node stops."""
    machines: list[KeyValueStateMachine] = []

    def machine() -> KeyValueStateMachine:
        machines.append(KeyValueStateMachine())
        return machines[-1]

    async with memory_cluster(3, machine) as nodes:
        leader = await wait_for_leader(nodes)
        follower = next(place for place, node in enumerate(nodes) if node is not leader)
        watcher = machines[follower].watch_prefix("config/")
        await leader.propose(put("config/colour", b"green"))
        async with asyncio.timeout(10):
            assert await anext(watcher) == ("config/colour", b"green")
    assert [change async for change in watcher] == []


def snapshot_bytes(machine: KeyValueStateMachine) -> bytes:
    return snapshotting.snapshot_bytes(machine.snapshot())


@pytest.mark.asyncio
async def test_a_signal_tells_that_something_below_a_prefix_has_changed() -> None:
    machine, _ = applied()
    signal = machine.signal_prefix("a/")
    for index, (key, tells) in enumerate([("b", False), ("a/1", True), ("a/1", False)], 1):
        signal.clear()
        machine.apply(Entry(index, 1, 0, put(key, b"1")))
        assert signal.is_set() is tells
    machine.close()
    assert signal.is_set()
