"""Entry point of an additional worker, which the first worker starts and configures."""

from __future__ import annotations

import asyncio
import json
import os
import pickle
import socket
import sys
from contextlib import suppress

from conveyor_config import LiveSettings, SidecarSettings
from conveyor_grpc.core_dumps import forbid_core_dumps
from conveyor_grpc.standard_error import take_standard_error
from conveyor_sidecar.identity import DataDirectory
from conveyor_sidecar.main import run
from conveyor_sidecar.node import SidecarNode
from conveyor_sidecar.worker_supervisor import LEAVE, METRICS, SETTINGS


def main() -> None:
    """Run until the first worker exits or a stop signal arrives."""
    forbid_core_dumps()
    take_standard_error()
    link = socket.socket(fileno=int(sys.argv[1]))
    settings, worker = pickle.loads(_read(link, int.from_bytes(_read(link, 4))))  # noqa: S301

    async def work(
        live: LiveSettings[SidecarSettings], directory: DataDirectory, stopping: asyncio.Event
    ) -> None:
        reader, writer = await asyncio.open_connection(sock=link)
        may_leave = asyncio.Event()

        async def sources_ended() -> None:
            writer.write(bytes(4))
            await may_leave.wait()

        async def listen() -> None:
            with suppress(ConnectionError):  # The first worker was killed with unread data.
                while said := await reader.readline():
                    if said == METRICS:
                        text = node.metrics()
                        writer.write(len(text).to_bytes(4) + text)
                    elif said == LEAVE:
                        may_leave.set()
                    elif said.startswith(SETTINGS):
                        live.change(json.loads(said.removeprefix(SETTINGS)), by="the first process")
            os._exit(1)  # The first worker has exited.

        node = SidecarNode(
            settings, directory, live=live, worker=worker, sources_ended=sources_ended
        )
        listening = asyncio.create_task(listen())
        try:
            await node.run(stopping)
        finally:
            listening.cancel()

    sys.exit(run(LiveSettings(settings), work))


def _read(link: socket.socket, count: int) -> bytes:
    data = link.recv(count, socket.MSG_WAITALL)
    if len(data) < count:
        sys.exit(1)
    return data


if __name__ == "__main__":
    main()
