"""State machines for simulated nodes.

A simulated node applies frames to a `SimulatedMachine`. Scripts and unit tests use
`RunningChecksum`. The simulator uses `HostedMachine`, which runs a workload's machine behind the
session layer as a real node would. It reports to an `Account` that is shared across nodes and
restarts and that compares the results of all machines at each index.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.types import EntryKind
from conveyor_raft.errors import CommandRejected
from conveyor_raft.machines.base import Entry, StateMachine
from conveyor_raft.machines.codecs import command_codec
from conveyor_raft.machines.results import PlainResults, ResultCodec
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.snapshotting import restore_bytes, snapshot_bytes
from conveyor_raft.testing.histories import refused
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.workload import Workload

_STAMP = struct.Struct("<QIH")
_UNANSWERED_MAX = 1  # A session client has one call in flight at a time.


class SimulatedMachine(Protocol):
    """The state machine interface of a simulated node."""

    @property
    def digest(self) -> int:
        """A number that is equal on machines that applied the same commands."""
        ...

    def apply(self, frames: Sequence[Frame]) -> None:
        """Apply all entries of the frames."""
        ...

    def capture(self) -> Any:
        """Return the current state."""
        ...

    def restore(self, captured: Any) -> None:
        """Restore a state that any node captured."""
        ...


class RunningChecksum:
    """The CRC of all commands so far."""

    __slots__ = ("digest",)

    def __init__(self) -> None:
        self.digest = 0

    def apply(self, frames: Sequence[Frame]) -> None:
        """Add all commands."""
        digest = self.digest
        for frame in frames:
            if frame.kind is EntryKind.COMMAND:
                for payload in frame.payloads():
                    digest = zlib.crc32(payload, digest)
        self.digest = digest

    def capture(self) -> Any:
        """Return the number."""
        return self.digest

    def restore(self, captured: Any) -> None:
        """Set the number."""
        self.digest = captured


class Stamped(NamedTuple):
    """A command with its call number and attempt, so that each attempt is unique."""

    call: int
    attempt: int
    filler: int
    command: Any


class Account:
    """The record of what all state machines of one run have done."""

    def __init__(self, workload: Workload) -> None:
        self.workload = workload
        self.executed: dict[int, Entry[Any]] = {}
        """The entry that took effect, with its original command, by call number."""
        self.attempts: dict[int, int] = {}
        """The attempt that took effect, by call number."""
        self.results: dict[int, Any] = {}
        self._snapshots: dict[int, bytes] = {}
        self._decoded: dict[int, tuple[Frame, list[tuple[bytes, Any]]]] = {}

    def commands(
        self, frame: Frame, layer: SessionLayer[Any, Any, Any]
    ) -> Sequence[tuple[bytes, Any]]:
        """Return payloads and commands; immutable ones are decoded once for all nodes."""
        known = self._decoded.get(id(frame))  # Retained, so the ID is unique.
        if known is not None:
            return known[1]
        decoded = [(payload, layer.decode_command(payload)) for payload in frame.payloads()]
        try:
            for _, command in decoded:
                hash(command)
        except TypeError:
            return decoded
        self._decoded[id(frame)] = frame, decoded
        return decoded

    def executed_twice(self, call: int, index: int) -> Violated:
        """Exactly once: a call takes effect at one index, on all nodes and after all restarts."""
        first = self.executed[call].index
        return Violated("exactly once", f"call {call} took effect at {first} and at {index}")

    def differ(self, index: int, result: Any) -> Violated:
        """State machine safety: equal entries, equal results."""
        first = self.results[index]
        return Violated(
            "state machine safety", f"entry {index} had the results {first!r} and {result!r}"
        )

    def on_snapshot(self, index: int, data: bytes) -> None:
        """State machine safety: equal entries, equal snapshots."""
        if self._snapshots.setdefault(index, data) != data:
            raise Violated("state machine safety", f"two different snapshots at index {index}")


class HostedMachine:
    """A workload's state machine with sessions, driven as the real applier would."""

    __slots__ = ("_account", "_index", "_layer", "digest")

    def __init__(self, account: Account) -> None:
        self._account = account
        self._layer: SessionLayer[Any, Any, Any] = session_layer(account)
        self._index = 0
        self.digest = 0

    @property
    def state(self) -> Any:
        """The state of the workload's machine, for readers."""
        return self._layer.state

    def apply(self, frames: Sequence[Frame]) -> None:
        """Apply all commands and check the results and the state."""
        account, layer, digest = self._account, self._layer, self.digest
        results, apply = account.results, layer.apply
        for frame in frames:
            if frame.kind is not EntryKind.COMMAND:
                continue
            term, timestamp_ms = frame.term, frame.timestamp_ms
            commands = account.commands(frame, layer)
            for index, (payload, command) in enumerate(commands, frame.first_index):
                digest = zlib.crc32(payload, digest)
                try:
                    result = apply(Entry(index, term, timestamp_ms, command))
                except CommandRejected as refusal:
                    result = refused(refusal)
                first = results.setdefault(index, result)
                if first is not result and first != result:
                    raise account.differ(index, result)
        self.digest = digest
        self._index = frames[-1].last_index
        try:
            account.workload.check(layer.state)
        except AssertionError as error:
            raise Violated(
                "the workload's own check",
                f"at index {self._index}, {error or layer.state!r}",
            ) from error

    def capture(self) -> Any:
        """Take a snapshot; two at one index must be equal."""
        data = snapshot_bytes(self._layer.snapshot())
        self._account.on_snapshot(self._index, data)
        if self._layer.unanswered > _UNANSWERED_MAX:
            raise Violated(
                "bounded memory",
                f"a session keeps {self._layer.unanswered} results at {self._index}; its client has"
                " at most one call without an answer",
            )
        return self._index, self.digest, data

    def restore(self, captured: Any) -> None:
        """Restore a snapshot and check that a new snapshot equals it."""
        self._index, self.digest, data = captured
        self._layer.restore(data)
        if snapshot_bytes(self._layer.snapshot()) != data:
            raise Violated(
                "state machine safety", f"the snapshot at {self._index} does not restore its state"
            )


def session_layer(account: Account) -> SessionLayer[Any, Any, Any]:
    """Return a new machine of the account's workload, with stamps and sessions."""
    return SessionLayer(_Recorder(account))


class _Recorder:
    """A state machine wrapper that unwraps stamped commands and records each one."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._executed = account.executed
        self._inner: StateMachine[Any, Any, Any] = account.workload.machine()
        inner = self._inner
        codec = inner if isinstance(inner, ResultCodec) else PlainResults()
        self.encode_result, self.decode_result = codec.encode_result, codec.decode_result
        self.snapshot, self.restore = inner.snapshot, partial(restore_bytes, inner)
        self._commands = command_codec(inner)

    @property
    def state(self) -> Any:
        return self._inner.state

    def apply(self, entry: Entry[Any]) -> Any:
        call, attempt, _, entry.command = entry.command  # The entry is not shared.
        first = self._executed.setdefault(call, entry)
        if first is entry:
            self._account.attempts[call] = attempt
        elif first.index != entry.index:
            raise self._account.executed_twice(call, entry.index)
        try:
            return self._inner.apply(entry)
        except (CommandRejected, Violated):
            raise
        except Exception as error:
            raise Violated(
                "a state machine applies every command",
                f"entry {entry.index}, {entry.command!r}: {type(error).__name__}: {error}",
            ) from error

    def encode_command(self, command: Stamped) -> bytes:
        call, attempt, filler, inner = command
        stamp = _STAMP.pack(call, attempt, filler) + bytes(filler)
        return stamp + self._commands.encode_command(inner)

    def decode_command(self, data: bytes) -> Stamped:
        call, attempt, filler = _STAMP.unpack_from(data)
        inner = self._commands.decode_command(data[_STAMP.size + filler :])
        return Stamped(call, attempt, filler, inner)
