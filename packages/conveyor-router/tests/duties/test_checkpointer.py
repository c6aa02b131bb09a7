"""Position commits from many sidecars are batched into few log entries."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from conveyor_grpc.errors import BusyError, NotLeaderError, NotReadyError
from conveyor_raft.errors import UnknownOutcome
from conveyor_raft.router import Outcome, PositionCommit, Refusal, RefusalCode
from conveyor_router.duties import checkpointer as module
from conveyor_router.duties.checkpointer import Checkpointer


class Log:
    """A fake control plane that records commands and returns scripted outcomes."""

    def __init__(self) -> None:
        self.commands: list[Any] = []
        self.answer: Any = None

    async def propose(self, command: Any) -> Outcome:
        self.commands.append(command)
        if self.answer is not None:
            return await self.answer(command)
        return Outcome(changed=True, revision=len(self.commands))

    def not_leader(self) -> NotLeaderError:
        return NotLeaderError("not me")


def commit(number: int, position: bytes = b"x") -> PositionCommit:
    return PositionCommit(
        pipeline_id="default/p",
        stage="in",
        partition=str(number),
        term=1,
        ordinal=1,
        position=position,
    )


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_commits_of_one_pause_share_an_entry() -> None:
    """Each caller gets the results of its own items."""
    log, checkpointer = Log(), Checkpointer()

    async def refuse_third(command: Any) -> Outcome:
        refusal = Refusal(2, "in", RefusalCode.FENCED, "newer", current_term=9)
        return Outcome(revision=5, refused=(refusal,))

    log.answer = refuse_third
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(log))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        answers = await asyncio.gather(
            checkpointer.commit([commit(1), commit(2)]), checkpointer.commit([commit(3), commit(4)])
        )
        duty.cancel()
    assert len(log.commands) == 1
    assert [one.partition for one in log.commands[0].commits] == ["1", "2", "3", "4"]
    assert answers[0] == (5, [None, None])
    assert answers[1][1][0].current_term == 9
    assert answers[1][1][1] is None


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_the_log_grows_with_time_and_not_with_sidecars() -> None:
    """Fifty sidecars that commit continuously produce one entry per 50 ms in total."""
    log, checkpointer = Log(), Checkpointer()
    rounds, sidecars = 8, 50
    loop = asyncio.get_running_loop()

    async def sidecar(number: int) -> None:
        for _ in range(rounds):
            await checkpointer.commit([commit(number)])

    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(log))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        began = loop.time()
        await asyncio.gather(*map(sidecar, range(sidecars)))
        passed_s = loop.time() - began
        duty.cancel()
    assert [len(command.commits) for command in log.commands] == [sidecars] * rounds
    assert passed_s >= 0.99 * rounds * 0.05


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_only_a_final_commit_wakes_the_planner() -> None:
    checkpointer = Checkpointer()
    async with asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(Log()))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        await checkpointer.commit([commit(1)])
        assert not checkpointer.finished.is_set()
        await checkpointer.commit([commit(1).model_copy(update={"finished": True})])
        assert checkpointer.finished.is_set()
        duty.cancel()


@pytest.mark.asyncio
async def test_entries_are_bounded_in_items_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The overflow goes into the next entry, and a request is never split."""
    monkeypatch.setattr(module, "PAUSE_S", 0)
    monkeypatch.setattr(module, "BATCH_ITEMS_MAX", 3)
    monkeypatch.setattr(module, "BATCH_BYTES_MAX", 2_000)
    log, checkpointer = Log(), Checkpointer()
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(log))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        await asyncio.gather(
            checkpointer.commit([commit(1), commit(2)]),
            checkpointer.commit([commit(3), commit(4)]),
            checkpointer.commit([commit(5, b"y" * 1_000)]),
            checkpointer.commit([commit(6, b"y" * 1_000)]),
        )
        duty.cancel()
    assert [len(command.commits) for command in log.commands] == [2, 3, 1]


@pytest.mark.asyncio
async def test_what_waits_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Further commits get a busy error."""
    monkeypatch.setattr(module, "WAITING_ITEMS_MAX", 1)
    checkpointer = Checkpointer()
    async with asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(Log()))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        with pytest.raises(BusyError):
            await checkpointer.commit([commit(1), commit(2)])
        duty.cancel()


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_failed_entry_fails_its_callers_and_nobody_else() -> None:
    """The duty keeps running."""
    log, checkpointer = Log(), Checkpointer()

    async def fail(command: Any) -> Outcome:
        log.answer = None
        raise UnknownOutcome("no quorum")

    log.answer = fail
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        duty = group.create_task(checkpointer.run(log))  # type: ignore[arg-type]
        await asyncio.sleep(0)
        with pytest.raises(UnknownOutcome):
            await checkpointer.commit([commit(1)])
        assert (await checkpointer.commit([commit(1)]))[1] == [None]
        duty.cancel()


@pytest.mark.asyncio
async def test_the_end_of_leading_is_told_to_who_waits() -> None:
    """Queued commits fail when the duty ends."""
    checkpointer = Checkpointer()
    duty = asyncio.ensure_future(checkpointer.run(Log()))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    waiting = asyncio.ensure_future(checkpointer.commit([commit(1)]))
    await asyncio.sleep(0)
    duty.cancel()
    with pytest.raises(NotLeaderError):
        await waiting
    with pytest.raises(NotReadyError):
        await checkpointer.commit([commit(1)])
