"""Keeps a router's history current, and preserves it across failovers and restarts.

The leader records the points. Every router copies from all the others, not only from the leader,
because a router that has just started may win an election. Each also saves its copy to a file. None
of this enters the Raft log, and no failure here affects the router's other work.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import logging
import zlib
from pathlib import Path

from google.protobuf.message import DecodeError

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import ControlError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import history_pb2 as wire
from conveyor_grpc.wire import history_pb2_grpc
from conveyor_router.control_plane import ControlPlane
from conveyor_router.history.series import HOUR_STEP_MS

FILE_NAME = "history.pb.gz"
RECORD_INTERVAL_S = 0.25
COPY_INTERVAL_S = 5.0
COPY_TIMEOUT_S = 3.0
SAVE_INTERVAL_S = 300.0
CLOCK_JUMP_MS = 2_000

_log = logging.getLogger(__name__)


class HistoryServicer(history_pb2_grpc.HistoryServicer):
    """Serves this router's history to the other routers."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane

    async def CopyHistory(  # noqa: N802
        self, request: wire.CopyHistoryRequest, context: Context
    ) -> wire.CopyHistoryResponse:
        """Return a page of the history."""
        now_ms = self._plane.wall_ms()
        page = self._plane.history.page(request.since_ms, request.after, now_ms)
        page.resume_ms = now_ms - self._plane.recorder.wait_ms - 2 * HOUR_STEP_MS
        return page


class HistoryKeeper:
    """The history tasks of one router. Start them with `run`."""

    def __init__(self, plane: ControlPlane) -> None:
        directory = plane.options.data_dir
        self._plane = plane
        self._file = None if directory is None else directory / FILE_NAME
        self._copied_ms: dict[str, int] = {}

    async def run(self) -> None:
        """Record, copy and save the history until cancelled."""
        while True:
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._record())
                    group.create_task(self._copy_periodically())
                    if self._file is not None:
                        group.create_task(self._persist(self._file))
            except Exception:
                _log.exception("recording the dashboard's history failed; restarting it")
            if (task := asyncio.current_task()) and task.cancelling():
                return  # The task group reported a failure in place of the cancellation.
            await asyncio.sleep(COPY_INTERVAL_S)

    async def copy(self, channel: LeaderChannel, address: str) -> None:
        """Merge what another router has recorded since the last copy.

        Raises:
            ControlError: That router is unavailable, or runs a release without history.
        """
        request = wire.CopyHistoryRequest(since_ms=self._copied_ms.get(address, 0))
        resume_ms = 0
        channel.learn([address])
        while not resume_ms or request.after:
            page = await channel.call_any(
                lambda one: history_pb2_grpc.HistoryStub(one).CopyHistory,
                request,
                endpoint=address,
                timeout_s=COPY_TIMEOUT_S,
            )
            self._plane.history.merge(page, self._plane.wall_ms())
            resume_ms, request.after = resume_ms or page.resume_ms, page.next
        self._copied_ms[address] = resume_ms

    async def _record(self) -> None:
        plane = self._plane
        offset_ms = plane.wall_ms() - plane.now_ms()
        while True:
            before_ms, offset_ms = offset_ms, plane.wall_ms() - plane.now_ms()
            if plane.leading and abs(offset_ms - before_ms) < CLOCK_JUMP_MS:
                plane.recorder.advance(plane.feed.state, plane.wall_ms())
            else:
                plane.recorder.restart()
            plane.history.observe(plane.feed.state)
            await asyncio.sleep(RECORD_INTERVAL_S)

    async def _copy_periodically(self) -> None:
        while not self._others():  # noqa: ASYNC110 - a single router may never get a peer
            await asyncio.sleep(COPY_INTERVAL_S)
        async with LeaderChannel(self._others(), security=self._plane.options.security) as channel:
            while True:
                self._copied_ms = {one: self._copied_ms.get(one, 0) for one in self._others()}
                for address in self._others():
                    with contextlib.suppress(ControlError):
                        await self.copy(channel, address)
                await asyncio.sleep(COPY_INTERVAL_S)

    def _others(self) -> list[str]:
        node = self._plane.node
        others = [one for one in node.members if one.node_id != node.node_id]
        return [one.client_address for one in others if one.client_address]

    async def _persist(self, file: Path) -> None:
        await self.load(file)
        while True:
            try:
                await asyncio.sleep(SAVE_INTERVAL_S)
            finally:
                await self.save(file)

    async def load(self, file: Path) -> None:
        """Merge a saved history, unless the file is missing or damaged."""
        try:
            data = await asyncio.to_thread(lambda: gzip.decompress(file.read_bytes()))
            saved = wire.CopyHistoryResponse.FromString(data)
        except FileNotFoundError:
            return
        except (OSError, EOFError, zlib.error, DecodeError) as error:
            _log.warning("ignoring the dashboard's saved history in %s: %s", file, error)
            return
        store = self._plane.history
        store.elections.add(saved.elections)
        for one in saved.pipelines:
            store.merge(wire.CopyHistoryResponse(pipelines=[one]), self._plane.wall_ms())
            await asyncio.sleep(0)

    async def save(self, file: Path) -> None:
        """Write the history to a file. Concatenated pages parse as one message."""
        pages: list[bytes] = []
        after = ""
        while not pages or after:
            page = self._plane.history.page(0, after, self._plane.wall_ms())
            pages.append(page.SerializeToString())
            after = page.next
            await asyncio.sleep(0)
        await asyncio.to_thread(_write, file, b"".join(pages))


def _write(file: Path, data: bytes) -> None:
    partial = file.with_suffix(".tmp")
    try:
        partial.write_bytes(gzip.compress(data, compresslevel=1))
        partial.replace(file)
    except OSError as error:
        _log.warning("cannot save the dashboard's history to %s: %s", file, error)
        with contextlib.suppress(OSError):
            partial.unlink()
