"""Reading and replacing a stage's state for checkpoints."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import grpc
import pytest

from conveyor_sdk import transform
from conveyor_sdk._runtime.server import Server
from conveyor_sdk.carrier import Origin, lineage
from conveyor_sdk.databases import Database
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.state import State
from conveyor_sdk.state.checkpoints import saved_state
from conveyor_sdk.state.checkpoints.saved_state import IncompleteState, SavedEntry
from conveyor_sdk.testing import PIPELINE, run_pipeline, source_of
from conveyor_sdk.wire import state_pb2 as wire
from conveyor_sdk.wire.state_pb2_grpc import StageStateStub


def entries(count: int, value: str = "1") -> list[SavedEntry]:
    return [SavedEntry("values", f'"ü-{number:04}"', 0, 7, value) for number in range(count)]


def read(database: Database, stage: str = "s") -> list[SavedEntry]:
    """Return all entries of a stage, as a checkpoint reads them."""
    found: list[SavedEntry] = []
    while True:
        with database.transaction() as transaction:
            some = saved_state.read(transaction, stage, found[-1] if found else None)
        if not some:
            return found
        found += some


def write(database: Database, new: Sequence[SavedEntry], total: int) -> None:
    """Write entries in two parts."""
    for place, part in enumerate((new[:2], new[2:])):
        with database.transaction() as transaction:
            saved_state.put_aside(transaction, "s", part, first=not place)
    with database.transaction() as transaction:
        saved_state.replace(transaction, "s", total)


def test_a_state_takes_the_place_of_another_one_as_a_whole(
    target: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A state sent in several parts replaces the old one atomically and idempotently."""
    monkeypatch.setattr(saved_state, "ENTRIES_MAX", 3)
    first, second = entries(8), entries(5, "2")
    write(target.database, first, 8)
    assert read(target.database) == first
    with pytest.raises(IncompleteState, match="5 of 6 entries have arrived"):
        write(target.database, second, 6)
    assert read(target.database) == first
    write(target.database, second, 5)
    with target.database.transaction() as transaction:
        saved_state.replace(transaction, "s", 5)
    assert read(target.database) == second
    write(target.database, [], 0)
    assert read(target.database) == []


def test_a_restore_has_nothing_of_one_that_was_broken_off(target: Any) -> None:
    with target.database.transaction() as transaction:
        saved_state.put_aside(transaction, "s", entries(8), first=True)
    write(target.database, entries(3, "2"), 3)
    assert read(target.database) == entries(3, "2")


def test_long_values_come_one_at_a_time(target: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Long values are read one per page, so that no message exceeds gRPC's limit."""
    monkeypatch.setattr(saved_state, "CHARACTERS_MAX", 100)
    long = entries(3, "x" * 90)
    write(target.database, long, 3)
    with target.database.transaction() as transaction:
        assert saved_state.read(transaction, "s") == long[:1]
    assert read(target.database) == long


@pytest.mark.asyncio
async def test_a_process_gives_and_takes_the_state_of_its_transforms(target: Any) -> None:
    """State can be read and written over gRPC; stateless services reject the request."""

    @transform(database=target.database)
    def count(word: str, state: State) -> int:
        seen = state.values("seen")
        seen[word] = seen.get(word, 0) + 1
        return int(seen[word])

    @transform
    def plain(word: str) -> str:
        return word

    done = await asyncio.to_thread(run_pipeline, source_of(["a", "b", "a"]), count)
    assert done.written == [1, 1, 2]
    async with Server([count, plain]) as server:
        channel = open_channel(f"127.0.0.1:{server.port}")
        service = StageStateStub(channel)
        of = {"pipeline": PIPELINE, "stage": "count", "service": "count"}
        found = await service.ReadState(wire.ReadStateRequest(**of))
        assert {one.key: one.value for one in found.entries if one.name == "seen"} == {
            '"a"': "2",
            '"b"': "1",
        }
        assert not found.own_tables
        again = await service.ReadState(wire.ReadStateRequest(**of, after=found.entries[-1]))
        assert (len(again.entries), again.database) == (0, found.database)
        marked = await service.MarkState(wire.MarkStateRequest(**of, mark="first", known=["none"]))
        assert (marked.since, marked.ahead) == ("", False)
        unchanged = await service.ReadState(wire.ReadStateRequest(**of, since="first"))
        assert not unchanged.entries
        other = {**of, "stage": "other"}
        await service.WriteState(
            wire.WriteStateRequest(**other, first=True, entries=found.entries, total=2)
        )
        copied = await service.ReadState(wire.ReadStateRequest(**other))
        assert copied.entries == found.entries
        with pytest.raises(grpc.aio.AioRpcError, match="has no stateful transform 'plain'"):
            await service.ReadState(wire.ReadStateRequest(**{**of, "service": "plain"}))
        with pytest.raises(grpc.aio.AioRpcError, match="0 of 9 entries have arrived"):
            await service.WriteState(wire.WriteStateRequest(**of, total=9))
        await channel.close()


@pytest.mark.asyncio
async def test_a_stage_says_whether_it_has_handled_more_than_positions_have(
    target: Any, call_of: Any
) -> None:
    """MarkState reports if the stage is ahead of the given positions, as after a crash."""

    @transform(database=target.database)
    def count(number: int, state: State) -> None:
        state.values()["numbers"] = number

    await count.answer(TransformRequest.parse(call_of([0, 1, 2, 3], ended=2)))
    origin = Origin("p", "numbers", "0")
    async with Server([count]) as server:
        channel = open_channel(f"127.0.0.1:{server.port}")
        service = StageStateStub(channel)
        of = {"pipeline": "default/p", "stage": "count", "service": "count"}
        for offset, ahead in ((0, True), (3, True), (4, False)):
            others = [lineage(origin, offset, path) for path in (1, 2)]
            reached = [*others, lineage(origin, offset, 0)]
            request = wire.MarkStateRequest(**of, mark=f"{offset}", reached=reached)
            assert (await service.MarkState(request)).ahead == ahead
        assert (
            await service.MarkState(wire.MarkStateRequest(**of, mark="a", known="0"))
        ).since == ""
        assert (await service.MarkState(wire.MarkStateRequest(**of, mark="b", known="4"))).since
        await channel.close()


@pytest.mark.asyncio
async def test_the_latest_changes_can_be_read_while_records_move(target: Any, call_of: Any) -> None:
    """Changes that are still in the log can be read without pausing the pipeline."""

    @transform(database=target.database)
    def count(number: int, state: State) -> None:
        state.values("seen")[number] = 1

    async with Server([count]) as server:
        channel = open_channel(f"127.0.0.1:{server.port}")
        service = StageStateStub(channel)
        of = {"pipeline": "default/p", "stage": "count", "service": "count"}
        await service.MarkState(wire.MarkStateRequest(**of, mark="a", moving=True))
        await count.answer(TransformRequest.parse(call_of([0, 1, 2], ended=0)))
        await service.MarkState(wire.MarkStateRequest(**of, mark="b", moving=True, settle=True))
        found = await service.ReadState(wire.ReadStateRequest(**of, since="a"))
        assert [one.key for one in found.entries if one.name == "seen"] == ["0", "1", "2"]
        assert not (await service.ReadState(wire.ReadStateRequest(**of, since="b"))).entries
        await channel.close()
