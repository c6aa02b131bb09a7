"""Streams this process's log lines to its sidecar, each with the stage whose call logged it."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import grpc

from conveyor_sdk.process.recent_lines import RecentLines, line_of
from conveyor_sdk.wire import logs_pb2, logs_pb2_grpc, record_pb2

SERVICE = logs_pb2.DESCRIPTOR.services_by_name["ServiceLogs"].full_name
SEND_INTERVAL_S = 0.2
"""The minimum time between messages, which limits what a verbose handler costs the sidecar."""

log_origin: ContextVar[tuple[str, str, str]] = ContextVar("log_origin", default=("", "", ""))
"""The pipeline, stage and sidecar of the call that is being handled."""


def attribute_logs_to(call: record_pb2.Call) -> None:
    """Attribute what the current task logs from now on to the stage that made `call`."""
    log_origin.set((call.pipeline, call.manifest_stage or call.stage, call.sidecar))


class ServiceLogs(logging.Handler, logs_pb2_grpc.ServiceLogsServicer):
    """`conveyor.service.v1.ServiceLogs`, and the logging handler that feeds it."""

    def __init__(self) -> None:
        super().__init__()
        self._lines = RecentLines()
        self._loop = asyncio.get_running_loop()
        self._process_id = os.getpid()
        self._changed = asyncio.Event()
        self._is_awaited = False
        self._stopped = asyncio.Event()

    def start(self) -> None:
        """Start collecting lines, if the program has configured logging."""
        # A first handler would turn off both `logging.lastResort` and a later `basicConfig`.
        if logging.getLogger().handlers:
            logging.getLogger().addHandler(self)

    def stop(self) -> None:
        """Stop collecting. The streams send their remaining lines and end."""
        logging.getLogger().removeHandler(self)
        self._stopped.set()
        self._wake()

    def emit(self, record: logging.LogRecord) -> None:
        """Retain a line. Called in the thread that logs."""
        if os.getpid() != self._process_id:  # A forked child may have inherited a held lock.
            return
        # The program's own handler reports a record that cannot be formatted.
        with suppress(Exception):
            line = line_of(record)
            line.pipeline, line.stage, line.sidecar = log_origin.get()
            self._lines.add((line.pipeline, line.stage), line)
            if self._is_awaited:
                self._is_awaited = False
                self._loop.call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def Follow(  # noqa: N802 - the name of the RPC
        self, request: logs_pb2.FollowLogsRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[logs_pb2.LogLines]:
        """Send the retained lines and then new ones, until the server stops."""
        after = request.after
        while True:
            self._is_awaited = True
            if lines := self._lines.after(after):
                after = lines[-1].number
                yield logs_pb2.LogLines(lines=lines)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._stopped.wait(), SEND_INTERVAL_S)
            elif self._stopped.is_set():
                return
            else:
                await self._changed.wait()
