"""Starts, queries and stops the additional workers of a sidecar, from the first worker.

A worker that exits is restarted, and senders redeliver its records as after any sidecar crash. On
shutdown all workers are signalled together and drain. No worker outlives the first: each exits as
soon as its connection to the first worker closes.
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
"""Removed from the workers' environment, because only the first worker needs the join token."""
RESTART_PAUSE_S = 1.0
ANSWER_TIMEOUT_S = 2.0
METRICS, LEAVE, SETTINGS = b"metrics\n", b"leave\n", b"settings "
"""Commands of the first worker: send metrics; all workers' reads are acknowledged, so continue the
shutdown; apply the settings that follow as JSON.

Responses have a 4-byte length prefix. An empty response means that all records read by that worker
are acknowledged.
"""

logger = logging.getLogger(__name__)


class _Link:
    """The connection to one additional worker."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writer = writer
        self.ended = asyncio.Event()
        """Set when all records that the worker read are acknowledged, or it has exited."""
        self._reader = reader
        self._answers: asyncio.Queue[bytes] = asyncio.Queue(maxsize=1)
        self._asked: asyncio.Task[bytes] | None = None

    async def read(self) -> None:
        """Read the worker's responses until it exits."""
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
        """Return the worker's metrics, or None if it does not respond in time."""
        if self._asked is None:  # Keep at most one request outstanding.
            self.writer.write(METRICS)
            self._asked = asyncio.create_task(self._answers.get())
        asked = self._asked
        await asyncio.wait((asked,), timeout=ANSWER_TIMEOUT_S)
        if not asked.done():
            return None
        self._asked = None
        return asked.result()


class WorkerSupervisor:
    """Supervises all workers of a sidecar except the first, in which it runs."""

    def __init__(self, live: LiveSettings[SidecarSettings], directory: DataDirectory) -> None:
        self._live = live
        self._settings = live.present
        self._directory = directory
        self._sidecar_id = directory.sidecar_id(configured_id(self._settings))
        self._links: dict[int, _Link] = {}
        live.on_change(lambda _: self._tell_settings(self._links.values()))

    @property
    def first(self) -> Worker:
        """The identity of this process among the workers."""
        return Worker(1, self._settings.workers, self._sidecar_id)

    async def run(self, stopping: asyncio.Event, proved: asyncio.Event) -> None:
        """Run the workers until `stopping` is set, and return when all have exited.

        They start once `proved` is set, which means that their certificates are in place.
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
        """Return the metrics of the workers that respond, by worker number."""
        links = dict(self._links)
        answers = await asyncio.gather(*(link.metrics() for link in links.values()))
        return {
            number: answer
            for number, answer in zip(links, answers, strict=True)
            if answer is not None
        }

    async def sources_ended(self) -> None:
        """Wait until all workers' reads are acknowledged, then let them shut down."""
        links = list(self._links.values())
        await asyncio.gather(*(link.ended.wait() for link in links))
        for link in links:
            link.writer.write(LEAVE)

    def _tell_settings(self, links: Collection[_Link]) -> None:
        """Send this process's current settings to the given workers."""
        if links:
            values = {one.key: one.value for one in self._live.listed()}
            line = SETTINGS + json.dumps(values).encode() + b"\n"
            for link in links:
                link.writer.write(line)

    async def _keep(self, number: int, stopping: asyncio.Event) -> None:
        """Run one worker, restarting it whenever it exits, until shutdown."""
        asked = asyncio.create_task(stopping.wait())
        while not stopping.is_set():
            process, connection = await self._start(number)
            link = self._links[number] = _Link(*await asyncio.open_connection(sock=connection))
            self._tell_settings([link])  # They may have changed during startup.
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
                "worker %d exited with code %s; restarting it", number, process.returncode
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
                "join": None,  # The first worker has obtained the certificate.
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
