"""Dead letters over gRPC: listing, reading, dropping and redriving."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_grpc.errors import BusyError
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.dead_letters_pb2_grpc import DeadLettersStub
from conveyor_sdk import Record, Reject, Server, sink, source, transform
from conveyor_sidecar.core.effects import Redelivered
from conveyor_sidecar.core.events import Redeliver
from conveyor_sidecar.core.table import Pipeline, Table
from conveyor_sidecar.dead_letters import DeadLetter, DeadLetterStore
from conveyor_sidecar.dead_letters import redelivery_requests as returning
from conveyor_sidecar.dead_letters import redrive as redriving
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.routing.routing_table import Routes, RoutingTable

P = "default/p"
QUICK = {"attempts": 2, "backoff": "10ms", "max": "20ms"}


@source(name="numbers", bounded=True)
async def numbers(resume: bytes | None) -> AsyncIterator[tuple[Record[int], bytes]]:
    for number in range(int(resume) if resume else 0, 20):
        yield Record(number, headers={"ballast": "x" * 15_000}), str(number + 1).encode()


class World:
    """A pipeline of numbers, a transform that rejects some, and a sink, each with a sidecar."""

    def __init__(self, router: Any) -> None:
        self.router = router
        self.written: list[int] = []
        self.refused = {3, 4, 15}
        self.asked: list[int] = []
        self.channel: grpc.aio.Channel | None = None

        @transform(name="work")
        def work(value: int) -> int:
            self.asked.append(value)
            if value in self.refused:
                raise Reject(f"{value} is not welcome")
            return value

        @sink(name="collect")
        async def collect(values: list[int]) -> None:
            self.written.extend(values)

        self.work, self.collect = work, collect

    def letters(self, sidecar: str = "b") -> DeadLettersStub:
        self.channel = grpc.aio.insecure_channel(self.router.sidecars[sidecar].endpoint)
        return DeadLettersStub(self.channel)

    async def run(self, **spec: Any) -> None:
        """Apply the pipeline."""
        stages = [
            {"id": "numbers", "source": "numbers"},
            {"id": "work", "transform": "work", "retry": QUICK, "batch": {"records": 1}},
            {"id": "collect", "sink": "collect", "retry": QUICK},
        ]
        await self.router.apply({"spec": {"stages": stages, **spec}})

    async def finished(self) -> None:
        """Wait until every partition is finished."""
        await self.router.until(
            lambda: (
                self.router.positions
                and all(position.finished for position in self.router.positions.values())
            )
        )


@pytest_asyncio.fixture
async def world(router, sidecar) -> AsyncIterator[World]:
    made = World(router)
    async with Server([numbers]) as a, Server([made.work]) as b, Server([made.collect]) as c:
        for name, port in (("a", a.port), ("b", b.port), ("c", c.port)):
            await sidecar(name, port)
        await router.until(lambda: len(router.sidecars) == 3)
        yield made
        if made.channel is not None:
            await made.channel.close()


def some(**fields: Any) -> wire.LetterSelection:
    return wire.LetterSelection(pipeline=P, **fields)


async def never(*_: object) -> None:
    raise AssertionError("nothing is quarantined")


async def redrive(stub: DeadLettersStub, replay: str, **fields: Any) -> wire.RedriveProgress:
    last = wire.RedriveProgress()
    selection = fields.pop("selection", some())
    async for progress in stub.Redrive(
        wire.RedriveRequest(selection=selection, replay=replay, **fields)
    ):
        last = progress
    return last


@pytest.mark.asyncio
async def test_letters_go_through_their_pipeline_again(world: World) -> None:
    """Redriven letters are written once or dead-lettered again, and the others are untouched."""
    await world.run()
    await world.finished()
    stub = world.letters()
    (group,) = (await stub.ListGroups(wire.ListGroupsRequest(selection=some()))).groups
    assert (group.stage, group.kind, group.letters) == ("work", "reject", 3)
    page = await stub.Read(wire.ReadLettersRequest(selection=some(), letters_max=2))
    assert [letter.reason for letter in page.letters] == ["3 is not welcome", "4 is not welcome"]
    assert page.next_number == 2
    assert (page.letters[0].source_stage, page.letters[0].ordinal) == ("numbers", 3)

    world.refused = {4}
    progress = await redrive(stub, "again-0", selection=some(numbers=[0, 1]), dry_run=True)
    assert (progress.sent, progress.ended, progress.done) == (2, 0, True)
    assert world.asked.count(3) == 1
    progress = await redrive(stub, "again-1", selection=some(numbers=[0, 1]))
    assert (progress.sent, progress.ended, progress.failed, progress.done) == (2, 2, 0, True)
    assert sorted(world.written) == [n for n in range(20) if n not in (4, 15)]
    left = (await stub.Read(wire.ReadLettersRequest(selection=some()))).letters
    assert [(letter.number, letter.reason) for letter in left] == [
        (2, "15 is not welcome"),
        (3, "4 is not welcome"),
    ]
    assert left[1].source_stage == "numbers"  # A redriven record keeps its origin.

    seen = await stub.ListGroups(wire.ListGroupsRequest(selection=some(below=3)))
    assert (seen.next_number, sum(group.letters for group in seen.groups)) == (3, 1)
    assert (await stub.ListGroups(wire.ListGroupsRequest(selection=some()))).next_number == 4
    dropped = await stub.Drop(wire.DropLettersRequest(selection=some(below=seen.next_number)))
    assert dropped.dropped == 1, "number 3 came later"
    progress = await redrive(stub, "again-2", to_stage="collect")
    assert progress.ended == 1
    assert sorted(world.written) == [n for n in range(20) if n != 15]
    assert world.asked.count(4) == 2


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_redrive_that_is_left_sends_nothing_more(world: World) -> None:
    """A cancelled redrive stops sending, and the next one sends the rest without duplicates."""
    await world.run()
    await world.finished()
    stub = world.letters()
    world.refused = set()
    slow = stub.Redrive(wire.RedriveRequest(selection=some(), replay="slow", rate=0.5))
    async for progress in slow:
        if progress.sent:
            break
    slow.cancel()
    while True:  # The cancelled redrive first waits for its records in flight.
        try:
            progress = await redrive(stub, "quick")
        except grpc.aio.AioRpcError as error:
            assert error.code() is grpc.StatusCode.ABORTED, error
            await asyncio.sleep(0.05)
        else:
            break
    assert progress.done
    assert sorted(world.written) == list(range(20))
    assert not (await stub.Read(wire.ReadLettersRequest(selection=some()))).letters


@pytest.mark.asyncio
@pytest.mark.parametrize(("size", "under_way"), [(1, 32), (8, 16)])
async def test_a_peer_that_never_answers_ends_the_redrive(
    size: int, under_way: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A silent peer ends the redrive and the letters stay; fewer large ones are in flight."""
    monkeypatch.setattr(redriving, "ANSWER_TIMEOUT_S", 0.01)
    monkeypatch.setattr(redriving, "PLACE_BYTES", 8)
    store, peers = DeadLetterStore(tmp_path), ClientPool()
    letters = [DeadLetter(P, "work", "no", at_ms=0, record=b"x" * size)] * 40
    await store.append(P, letters)
    # The kernel accepts connections, but nothing reads them.
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    request = wire.RedriveRequest(selection=some(), replay="1")
    request.instances.add(stage="work", sidecar_endpoint=f"127.0.0.1:{port}")
    one = redriving.Redrive(request, store, RoutingTable(), peers, never, sidecar_id="a")
    async with asyncio.timeout(10):
        await one.run()
    assert one.progress.done
    assert one.progress.sent == one.progress.failed == under_way
    assert "did not acknowledge the record within" in one.progress.reason
    assert store.held()[0][:2] == (P, len(letters))
    silent.close()
    await peers.close()
    await store.close()


@pytest.mark.asyncio
async def test_a_dry_run_tells_who_would_not_go(tmp_path: Path) -> None:
    """A dry run counts letters without a record or a stage, and marks none as sent."""
    store, peers = DeadLetterStore(tmp_path), ClientPool()
    whole = DeadLetter(P, "work", "no", at_ms=0, record=b"x")
    letters = [whole, whole, replace(whole, stage="former")]
    await store.append(P, [*letters, replace(whole, kind="oversize", record=b"")])
    await store.mark_sent(P, [0], "earlier")
    for to_stage, sent, stray in (("", 2, 1), ("work", 3, 0)):
        request = wire.RedriveRequest(
            selection=some(), replay="1", to_stage=to_stage, stages=["work"], dry_run=True
        )
        one = redriving.Redrive(request, store, RoutingTable(), peers, never, sidecar_id="a")
        await one.run()
        assert one.progress == wire.RedriveProgress(
            sent=sent, repeated=1, unfit=1, stray=stray, done=True
        )
    page, _ = await store.read(P)
    assert [kept.replay for kept in page] == ["earlier", "", "", ""]
    await peers.close()
    await store.close()


@pytest.mark.asyncio
async def test_letters_that_come_back_are_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A redelivery beyond the byte limit is rejected as busy, and succeeds once there is room."""
    monkeypatch.setattr(returning, "RETURNS_BYTES_MAX", 1_000)
    table, posted = RoutingTable(), asyncio.Queue[Redeliver]()
    table.swap(Routes(Table(pipelines={P: Pipeline(P, 1, {}, (), ())})))
    returns = returning.RedeliveryRequests(table, posted.put_nowait)

    def letter(number: int) -> wire.RedeliverRequest:
        return wire.RedeliverRequest(pipeline=P, replay="1", number=number, record=bytes(600))

    first = asyncio.create_task(returns.take(letter(1)))
    begun = await posted.get()
    with pytest.raises(BusyError, match=r"record: 1 \(600 bytes\)"):
        await returns.take(letter(2))
    returns.finish(Redelivered(begun.request_id))
    await first
    second = asyncio.create_task(returns.take(letter(2)))
    returns.finish(Redelivered((await posted.get()).request_id))
    await second


@pytest.mark.asyncio
async def test_a_mistake_is_refused_and_touches_nothing(world: World) -> None:
    """An invalid filter or a missing pipeline is rejected, and drops nothing."""
    await world.run()
    await world.finished()
    stub = world.letters()
    for selection in (some(filter="kee == 'a'"), wire.LetterSelection()):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Drop(wire.DropLettersRequest(selection=selection))
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert len((await stub.Read(wire.ReadLettersRequest(selection=some()))).letters) == 3


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_full_shelf_blocks_its_stage_and_says_so(world: World) -> None:
    """A full dead-letter store blocks its stage without loss, until there is room again."""
    world.refused = {3, 4, 5, 6, 7}
    await world.run(deadLetters={"bytes": "64KiB"})

    def blocked() -> bool:
        beat = world.router.heartbeats.get("b")
        return beat is not None and any(
            stage.last_error.startswith("blocked: dead letters of pipeline default/p have reached")
            for stage in beat.stages
        )

    await world.router.until(blocked)
    assert not any(position.finished for position in world.router.positions.values())
    stub, seen = world.letters(), []
    while len(seen) < 5:
        page = (await stub.Read(wire.ReadLettersRequest(selection=some()))).letters
        seen += page
        if page:
            numbers = [letter.number for letter in page]
            await stub.Drop(wire.DropLettersRequest(selection=some(numbers=numbers)))
        await asyncio.sleep(0.05)
    await world.finished()
    assert sorted(letter.reason for letter in seen) == [f"{n} is not welcome" for n in range(3, 8)]
    assert sorted(world.written) == [n for n in range(20) if n not in world.refused]
    await world.router.until(lambda: not blocked())


@pytest.mark.asyncio
async def test_a_redelivery_is_retried_when_its_channel_closes(world: World, monkeypatch) -> None:
    """A new table closes channels, and gRPC then cancels their calls."""
    await world.run()
    await world.finished()
    world.refused = set()
    closing = []

    def first_channel_closes(channel):
        if not closing:
            channel = grpc.aio.insecure_channel(world.router.sidecars["b"].endpoint)
            closing.append(asyncio.create_task(channel.close()))
        return DeadLettersStub(channel)

    monkeypatch.setattr(redriving, "DeadLettersStub", first_channel_closes)
    progress = await redrive(world.letters(), "again", selection=some(numbers=[0]))
    await closing[0]
    assert (progress.sent, progress.ended, progress.failed) == (1, 1, 0)
    assert world.written.count(3) == 1
