"""The conformance kits detect adapters that each break one guarantee."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, BinaryIO

import pytest

from conveyor_raft import CommandRejected, Entry
from conveyor_raft.core.messages import Message
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import LogIndex
from conveyor_raft.storage.base import LogStorage, Stored
from conveyor_raft.storage.memory import MemoryLogStorage
from conveyor_raft.testing.conformance import (
    NotKept,
    check_machine,
    check_storage,
    check_transport,
)
from conveyor_raft.transport.base import EntryTrace
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport

pytestmark = pytest.mark.asyncio


class Forgetful(MemoryLogStorage):
    """A storage that loses the last frame at a restart."""

    async def open(self, node_id: int) -> Stored:
        del self._frames[-1:]
        return await super().open(node_id)


class Voteless(MemoryLogStorage):
    """A storage that keeps the log, but no votes."""

    async def write(self, write: Write) -> None:
        await super().write(write._replace(hard_state=None))


class Uncut(MemoryLogStorage):
    """A storage that appends without truncating."""

    async def write(self, write: Write) -> None:
        await super().write(write._replace(truncate_from=None))


class Greedy(MemoryLogStorage):
    """A storage that compacts the whole log."""

    async def compact(self, through: LogIndex) -> None:
        self._frames = []


class Open(MemoryLogStorage):
    """A storage that any node can open, even while it is in use."""

    async def open(self, node_id: int) -> Stored:
        self._open, self._node_id = False, None
        return await super().open(node_id)


class Backwards(MemoryLogStorage):
    """A storage that accepts an older snapshot as the newest."""

    async def write(self, write: Write) -> None:
        if write.snapshot is not None:
            self._snapshot = None
        await super().write(write)


@pytest.mark.parametrize("kind", [Forgetful, Voteless, Uncut, Greedy, Open, Backwards])
async def test_a_storage_that_breaks_a_promise_is_found(kind: type[MemoryLogStorage]) -> None:
    """The error names the guarantee that the storage broke."""
    places: dict[str, LogStorage] = {}
    with pytest.raises(NotKept, match=r"promised|instead of|not refused"):
        await check_storage(lambda name: places.setdefault(name, kind()))


async def test_a_storage_that_keeps_them_passes() -> None:
    """A correct storage passes all checks, each in its own location."""
    places: dict[str, LogStorage] = {}
    await check_storage(lambda name: places.setdefault(name, MemoryLogStorage()))


class Traceless(MemoryTransport):
    """A transport that drops the traces."""

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        super().send(message)


class Loud(MemoryTransport):
    """A transport that raises for an unknown recipient."""

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        if message.to not in self._addresses:
            raise KeyError(message.to)
        super().send(message, traces)


@pytest.mark.parametrize("kind", [Traceless, Loud])
async def test_a_transport_that_breaks_a_promise_is_found(kind: type[MemoryTransport]) -> None:
    """A faulty transport fails with its own error or with the kit's."""
    network, numbers = MemoryNetwork(), itertools.count()
    with pytest.raises((NotKept, KeyError)):
        await check_transport(lambda address: kind(network, address or f"m:{next(numbers)}"))


async def test_a_transport_that_keeps_them_passes() -> None:
    network, numbers = MemoryNetwork(), itertools.count()
    await check_transport(lambda address: MemoryTransport(network, address or f"m:{next(numbers)}"))


class Names:
    """A correct machine that stores names and rejects duplicates."""

    def __init__(self) -> None:
        self.state: list[str] = []

    def apply(self, entry: Entry[str]) -> int:
        if entry.command in self.state:
            raise CommandRejected("known", entry.command)
        self.state.append(entry.command)
        return len(self.state)

    def snapshot(self) -> Any:
        return ",".join(self.state).encode()

    def restore(self, data: bytes) -> None:
        self.state = data.decode().split(",") if data else []


class Chance(Names):
    """A machine whose results are not deterministic."""

    counter = itertools.count()

    def apply(self, entry: Entry[str]) -> int:
        super().apply(entry)
        return next(self.counter)


class Hasty(Names):
    """A machine that changes its state before it rejects a command."""

    def apply(self, entry: Entry[str]) -> int:
        self.state.append(entry.command)
        if self.state.count(entry.command) > 1:
            raise CommandRejected("known", entry.command)
        return len(self.state)


class Adding(Names):
    """A machine that merges a snapshot into its state instead of replacing it."""

    def restore(self, data: bytes) -> None:
        self.state += data.decode().split(",") if data else []


class Sharing(Names):
    """A machine whose snapshot has the state at write time, not at request time."""

    def snapshot(self) -> Any:
        def write(file: BinaryIO) -> None:
            file.write(",".join(self.state).encode())

        return write


class Vague(Names):
    """A machine whose results cannot be serialized."""

    def apply(self, entry: Entry[str]) -> Any:
        super().apply(entry)
        return {"all": frozenset(self.state)}


class Careless(Names):
    """A machine whose batch results omit the rejections."""

    def apply_batch(self, entries: Sequence[Entry[str]]) -> list[Any]:
        found = []
        for entry in entries:
            try:
                found.append(self.apply(entry))
            except CommandRejected:
                continue
        return found


COMMANDS = ["ann", "bob", "ann", "cid", "dan", "bob", "eve"]


@pytest.mark.parametrize("kind", [Chance, Hasty, Adding, Sharing, Vague, Careless])
async def test_a_machine_that_breaks_a_promise_is_found(kind: type[Names]) -> None:
    """The error says which guarantee the machine broke."""
    with pytest.raises(NotKept, match=r"promised|not a plain value"):
        await check_machine(kind, COMMANDS)


async def test_a_machine_that_keeps_them_passes() -> None:
    """A machine with three methods and a state passes, without any codec."""
    await check_machine(Names, COMMANDS)
