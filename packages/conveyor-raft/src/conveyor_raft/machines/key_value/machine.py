"""The key-value state machine.

Expiry uses only the log time, so a key expires at the same entry on every node, before that entry's
command is applied. Equal states have equal snapshots. Commands and snapshots are versioned. A
snapshot copies two dicts and serializes them in a thread.
"""

from __future__ import annotations

import asyncio
import struct
from functools import partial
from io import BytesIO
from typing import BinaryIO

from conveyor_raft.machines.base import Entry
from conveyor_raft.machines.key_value import commands
from conveyor_raft.machines.key_value.commands import (
    KeyValueCommand,
    KeyValueOperation,
    KeyValueResult,
)
from conveyor_raft.machines.key_value.keys import prefix_end
from conveyor_raft.machines.key_value.state import KeyValueState
from conveyor_raft.machines.key_value.watching import (
    KeyValueSignal,
    KeyValueWatcher,
    KeyValueWatchers,
)
from conveyor_raft.machines.snapshotting import SnapshotWriter

_PAIR = struct.Struct("<HIQ")


class KeyValueStateMachine:
    """A `StateMachine` that maps strings to bytes.

    ```python
    await node.propose(KeyValueCommand.put("color", b"green"))
    await node.propose(KeyValueCommand.compare_and_set("color", b"green", b"blue"))
    color = await node.read(lambda state: state["color"])
    ```
    """

    machine_name = "conveyor_raft.key_value"
    snapshot_version = commands.VERSION

    def __init__(self) -> None:
        self._state = KeyValueState()
        self._watchers = KeyValueWatchers()

    @property
    def state(self) -> KeyValueState:
        """The current keys and values."""
        return self._state

    def watch(self, start: str = "", end: str | None = None) -> KeyValueWatcher:
        """Watch the keys from `start` (inclusive) to `end` (exclusive) on this node.

        The watcher first yields the existing keys in order, then each change. It ends when the node
        stops.
        """
        watcher = KeyValueWatcher(start, end, self._state.range(start, end))
        self._watchers.add(watcher)
        return watcher

    def watch_prefix(self, prefix: str) -> KeyValueWatcher:
        """Watch the keys that start with a prefix."""
        return self.watch(prefix, prefix_end(prefix))

    def signal_prefix(self, prefix: str) -> asyncio.Event:
        """Return an event that is set whenever a key with the prefix changes.

        To miss no change, clear the event, read the state and then wait. Keep a reference to the
        event, because the state machine holds it weakly.
        """
        signal = KeyValueSignal(prefix, prefix_end(prefix))
        self._watchers.add(signal)
        return signal

    def apply(self, entry: Entry[KeyValueCommand]) -> KeyValueResult:
        """Delete the expired keys, then apply the command."""
        state, command = self._state, entry.command
        for key in state.expire(entry.timestamp_ms):
            self._watchers.notify(key, None)
        operation = command.operation
        if operation is KeyValueOperation.EXPIRE:
            return KeyValueResult(changed=False, previous=None)
        if operation is KeyValueOperation.DELETE_RANGE:
            doomed = state.range(command.key, command.end)
            for key, _ in doomed:
                state.delete(key)
                self._watchers.notify(key, None)
            return KeyValueResult(bool(doomed), None)
        key, value = command.key, command.value
        previous = state.get(key)
        if operation is KeyValueOperation.COMPARE_AND_SET and previous != command.expected:
            return KeyValueResult(changed=False, previous=previous)
        if value is not None:
            expires_ms = entry.timestamp_ms + command.ttl_ms if command.ttl_ms else None
            state.put(key, value, expires_ms)
        elif previous is not None:
            state.delete(key)
        if previous != value:
            self._watchers.notify(key, value)
        return KeyValueResult(previous != value, previous)

    def close(self) -> None:
        """End all watchers."""
        self._watchers.finish()

    def snapshot(self) -> SnapshotWriter:
        """Return a function that writes the current pairs, sorted by key."""
        values, expiries = self._state.copies()
        return partial(_write, values, expiries)

    def restore(self, data: bytes) -> None:
        """Replace all pairs. Raise `ValueError` for truncated data or another version."""
        self.restore_from(BytesIO(data))

    def restore_from(self, file: BinaryIO) -> None:
        """Read all pairs from a file, then replace the state in one step."""
        commands.check_version(file.read(1))
        restored = KeyValueState()
        while head := file.read(_PAIR.size):
            if len(head) < _PAIR.size:
                raise ValueError("the key-value snapshot is truncated")
            name_length, length, expires_ms = _PAIR.unpack(head)
            pair = file.read(name_length + length)
            if len(pair) < name_length + length:
                raise ValueError("the key-value snapshot is truncated")
            restored.put(pair[:name_length].decode(), pair[name_length:], expires_ms or None)
        before, self._state = self._state, restored
        self._watchers.replaced(before, restored)

    def encode_command(self, command: KeyValueCommand) -> bytes:
        """Encode a command, or raise `ValueError` if it is invalid."""
        return commands.encode_command(command)

    def decode_command(self, data: bytes) -> KeyValueCommand:
        """Decode a command, or raise `ValueError` if it has another version."""
        return commands.decode_command(data)

    def encode_result(self, result: KeyValueResult) -> bytes:
        """Encode a result for storage in a session."""
        flags = result.changed | (result.previous is not None) << 1
        return bytes([commands.VERSION, flags]) + (result.previous or b"")

    def decode_result(self, data: bytes) -> KeyValueResult:
        """Decode a result."""
        commands.check_version(data)
        return KeyValueResult(bool(data[1] & 1), data[2:] if data[1] & 2 else None)


def _write(values: dict[str, bytes], expiries: dict[str, int], file: BinaryIO) -> None:
    file.write(bytes([commands.VERSION]))
    for key in sorted(values):
        name, value = key.encode(), values[key]
        file.write(_PAIR.pack(len(name), len(value), expiries.get(key, 0)) + name + value)
