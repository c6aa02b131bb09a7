"""Runs the leader's duties while this node is the leader.

When the node wins an election, it applies everything that earlier leaders committed and starts the
duties. When it loses leadership or the term changes, the duties are cancelled and the heartbeat
state is discarded. If a duty fails, all duties restart after a pause, because a leader without them
would look healthy but do nothing.

Losing leadership can make a duty fail at the same moment that it is cancelled. A task group then
reports only the failure, so the loop also checks the term before it restarts the duties.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from conveyor_grpc.errors import ControlError
from conveyor_raft.errors import RaftError
from conveyor_raft.status import LeadershipChanged
from conveyor_router.control_plane import ControlPlane

RESTART_PAUSE_S = 0.5

Duty = Callable[[], Coroutine[Any, Any, None]]
_log = logging.getLogger(__name__)


class Leadership:
    """Starts and stops the duties as the node's role changes. Start it with `run`."""

    def __init__(self, plane: ControlPlane, duties: Sequence[Duty]) -> None:
        self._plane = plane
        self._duties = tuple(duties)
        self._term: int | None = None

    async def run(self) -> None:
        """Follow the node until it stops."""
        node = self._plane.node
        leading: asyncio.Task[None] | None = None
        async with asyncio.TaskGroup() as group:
            try:
                async for event in node.watch():
                    if not isinstance(event, LeadershipChanged):
                        continue
                    now = node.term if node.is_leader else None
                    if now != self._term:
                        self._term = now
                        await _end(leading)
                        leading = None if now is None else group.create_task(self._lead(now))
            finally:
                self._term = None
                await _end(leading)

    async def _lead(self, term: int) -> None:
        """Run the leader's duties in `term` until cancelled."""
        plane = self._plane
        try:
            while not plane.leading:
                try:
                    await plane.begin_leading()
                except RaftError as error:
                    _log.info("not serving as leader yet in term %d: %s", term, error)
                    await asyncio.sleep(RESTART_PAUSE_S)
            _log.info("serving as leader in term %d", term)
            while self._term == term:
                await self._do_duties()
                await asyncio.sleep(RESTART_PAUSE_S)
        finally:
            plane.end_leading()
            _log.info("no longer the leader of term %d", term)

    async def _do_duties(self) -> None:
        """Run all duties until one of them fails."""
        try:
            async with asyncio.TaskGroup() as group:
                for duty in self._duties:
                    group.create_task(duty())
        except* (RaftError, ControlError) as errors:
            _log.warning("a leader task was interrupted: %s", errors.exceptions[0])
        except* Exception:
            _log.exception(
                "a leader task failed; restarting all leader tasks in %s s", RESTART_PAUSE_S
            )


async def _end(task: asyncio.Task[None] | None) -> None:
    if task is not None:
        task.cancel()
        await asyncio.wait([task])
