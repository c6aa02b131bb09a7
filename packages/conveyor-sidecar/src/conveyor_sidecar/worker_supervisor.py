"""The further processes of a sidecar, as the first one sees them: started, asked, and ended.

Rules kept: a process that ends by itself is started again; what it held comes again from those who
sent it, as after the death of any sidecar. All get the wish to stop at once, and end what they have
begun. They do not outlive the first one: each ends as soon as its connection to it does.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import pickle
import socket
import sys
from collections.abc import Collection, Mapping

from conveyor_config import LiveSettings, SidecarSettings
from conveyor_sidecar.identity import DataDirectory, configured_id
from conveyor_sidecar.worker import Worker, worker_id

JOIN_VARIABLE = "CONVEYOR_JOIN"
"""Its token is among the settings, which no other process sees."""
RESTART_PAUSE_S = 1.0
ANSWER_TIMEOUT_S = 2.0
METRICS, LEAVE, SETTINGS = b"metrics\n", b"leave\n", b"settings "
"""What the first process says: what are your metrics? All that anybody has read has ended. Go by
these settings, which follow as JSON.

Answers begin with their length in 4 bytes. An empty one says that what the process has read itself
has ended.
"""

logger = logging.getLogger(__name__)


class _Link:
    """The connection to one further process."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writer = writer
        self.ended = asyncio.Event()
        """All that it has read has ended, or itself."""
        self._reader = reader
        self._answers: asyncio.Queue[bytes] = asyncio.Queue(maxsize=1)
        self._asked: asyncio.Task[bytes] | None = None

    async def read(self) -> None:
        """Take what it says until it ends."""
        try:
            while True:
                size = int.from_bytes(await self._reader.readexactly(4))
                if size:
                    self._answers.put_nowait(await self._reader.readexactly(size))
                else:
                    self.ended.set()
        except (asyncio.IncompleteReadError, OSError):
            self.ended.set()

    async def metrics(self) -> bytes | None:
        """Return its metrics; None if it is too busy to answer, or gone."""
        if self._asked is None:  # Who has not answered yet is not asked again.
            self.writer.write(METRICS)
            self._asked = asyncio.create_task(self._answers.get())
        asked = self._asked
        await asyncio.wait((asked,), timeout=ANSWER_TIMEOUT_S)
        if not asked.done():
            return None
        self._asked = None
        return asked.result()


class WorkerSupervisor:
    """All but the first process of one sidecar; ``run`` is their whole life."""

    def __init__(self, live: LiveSettings[SidecarSettings], directory: DataDirectory) -> None:
        self._live = live
        self._settings = live.present
        self._directory = directory
        self._sidecar_id = directory.sidecar_id(configured_id(self._settings))
        self._links: dict[int, _Link] = {}
        live.on_change(lambda _: self._tell_settings(self._links.values()))

    @property
    def first(self) -> Worker:
        """What this process is among them."""
        return Worker(1, self._settings.workers, self._sidecar_id)

    async def run(self, stopping: asyncio.Event, proved: asyncio.Event) -> None:
        """Have them run until `stopping` is set, and return when all have ended.

        They begin when this sidecar has `proved` who it is, and they have their certificates.
        """
        waiting = [asyncio.create_task(event.wait()) for event in (stopping, proved)]
        try:
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for one in waiting:
                one.cancel()
        async with asyncio.TaskGroup() as group:
            for number in self.first.others:
                group.create_task(self._keep(number, stopping))

    async def metrics(self) -> Mapping[int, bytes]:
        """Return the metrics of those that answer, by their numbers."""
        links = dict(self._links)
        answers = await asyncio.gather(*(link.metrics() for link in links.values()))
        return {
            number: answer
            for number, answer in zip(links, answers, strict=True)
            if answer is not None
        }

    async def sources_ended(self) -> None:
        """What this process has read has ended: wait for the others, then let them leave, too."""
        links = list(self._links.values())
        await asyncio.gather(*(link.ended.wait() for link in links))
        for link in links:
            link.writer.write(LEAVE)

    def _tell_settings(self, links: Collection[_Link]) -> None:
        """Have others go by what this process goes by."""
        if links:
            values = {one.key: one.value for one in self._live.listed()}
            line = SETTINGS + json.dumps(values).encode() + b"\n"
            for link in links:
                link.writer.write(line)

    async def _keep(self, number: int, stopping: asyncio.Event) -> None:
        """Start a process again whenever it ends, until all shall stop."""
        asked = asyncio.create_task(stopping.wait())
        while not stopping.is_set():
            process, connection = await self._start(number)
            link = self._links[number] = _Link(*await asyncio.open_connection(sock=connection))
            self._tell_settings([link])  # they may have changed since it was started
            reading = asyncio.create_task(link.read())
            ended = asyncio.create_task(process.wait())
            try:
                await asyncio.wait((ended, asked), return_when=asyncio.FIRST_COMPLETED)
                if stopping.is_set():
                    with contextlib.suppress(ProcessLookupError):
                        process.terminate()
                    await ended
                    return
            finally:
                del self._links[number]
                reading.cancel()
                link.ended.set()
                link.writer.close()
            logger.warning(
                "worker %d ended with code %s and is started again", number, process.returncode
            )
            await asyncio.wait((asked,), timeout=RESTART_PAUSE_S)

    async def _start(self, number: int) -> tuple[asyncio.subprocess.Process, socket.socket]:
        worker = Worker(number, self._settings.workers, self._sidecar_id)
        mine = {"certificate": None, "key": None, "service_account_token": None}
        settings = self._live.present.model_copy(
            update={
                "sidecar_id": worker_id(self._sidecar_id, number),
                "data_dir": self._directory.worker(number).path,
                "grpc_port": 0,
                "metrics_port": None,
                "health_port": None,
                "join": None,  # the first process has got its certificate
                "security": self._settings.security.model_copy(update=mine),
            }
        )
        ours, theirs = socket.socketpair()
        with theirs:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                "-m",
                "conveyor_sidecar.worker_process",
                str(theirs.fileno()),
                pass_fds=[theirs.fileno()],
                env={name: text for name, text in os.environ.items() if name != JOIN_VARIABLE},
                stdin=asyncio.subprocess.DEVNULL,
                start_new_session=True,
            )
        beginning = pickle.dumps((settings, worker))
        ours.sendall(len(beginning).to_bytes(4) + beginning)
        return process, ours
