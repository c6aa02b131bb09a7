"""Keeps one worker process running for each pipeline.

A pipeline never has two workers at once, because they would compete for files and ports. A
replacement starts when its predecessor has drained, on the same socket.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from conveyor_connectors.host.launch import STOP_S, WorkerSpec, start_spare, start_worker
from conveyor_connectors.host.stages import unavailable
from conveyor_connectors.host.worker_log import copy_log
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.processes import exit_text
from conveyor_sdk.process.backoff import Backoff
from conveyor_sdk.wire.info_pb2 import ServiceDescription

RESTART_MIN_S, RESTART_MAX_S = 0.1, 10.0
HEALTHY_S = 10.0
"""A worker that has run for this long is restarted after the shortest delay."""
LAST_LINES_S = 0.5
QUOTED_CHARS_MAX = 500

_log = logging.getLogger("conveyor_connectors.host")


class Supervisor:
    """Starts, replaces, restarts and stops workers.

    Args:
        crashed: Called when a worker has exited unexpectedly.
    """

    def __init__(self, crashed: Callable[[], None]) -> None:
        self._crashed = crashed
        self._crashes: dict[str, str] = {}
        self._wanted: dict[str, WorkerSpec] = {}
        self._changed: dict[str, asyncio.Event] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._spare: asyncio.subprocess.Process | None = None
        self._is_closed = False

    async def prepare(self, policy: Policy, connectors: Sequence[str]) -> None:
        """Start the first pipeline's worker early, so that it imports while the sidecar starts."""
        with suppress(OSError):  # The start for that pipeline will report it.
            self._spare = await start_spare(policy, connectors)

    def configure(self, wanted: Mapping[str, WorkerSpec]) -> None:
        """Run exactly these workers, by pipeline. Unchanged ones are not interrupted."""
        if self._is_closed:
            return
        before, self._wanted = self._wanted, dict(wanted)
        for pipeline, changed in self._changed.items():
            if before.get(pipeline) != wanted.get(pipeline):
                changed.set()
                self._crashes.pop(pipeline, None)
        for pipeline in wanted.keys() - self._changed.keys():
            self._changed[pipeline] = asyncio.Event()
            task = asyncio.create_task(self._keep(pipeline), name=f"worker of {pipeline}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def crashed_services(self) -> Iterator[ServiceDescription]:
        """Describe the stages whose worker has crashed and is not listening again yet."""
        for pipeline, problem in self._crashes.items():
            spec = self._wanted[pipeline]
            if not Path(spec.socket).exists():
                yield from (unavailable(stage, problem) for stage in spec.stages)

    async def close(self) -> None:
        """Stop all workers gracefully. Cancelling this kills them."""
        self.configure({})
        self._is_closed = True
        if self._spare is not None:
            with suppress(ProcessLookupError):
                self._spare.kill()
            await _exit(self._spare)
        await asyncio.gather(*self._tasks)

    async def _keep(self, pipeline: str) -> None:
        changed = self._changed[pipeline]
        backoff = Backoff(RESTART_MIN_S, RESTART_MAX_S, stable_s=HEALTHY_S)
        try:
            while (spec := self._wanted.get(pipeline)) is not None:
                changed.clear()
                last: deque[str] = deque(maxlen=1)
                spare, self._spare = self._spare, None
                try:
                    process = await start_worker(spec, spare=spare)
                    ending = exit_text(await _run(process, pipeline, spec, changed, last.append))
                except OSError as error:
                    ending = f"cannot be started: {error}"
                if changed.is_set():
                    backoff.reset()
                else:
                    delay_s = backoff.delay()
                    _log.error("the worker of %s %s; restarting in %g s", pipeline, ending, delay_s)
                    self._crashes[pipeline] = _crash_text(ending, *last)
                    self._crashed()
                    with suppress(TimeoutError):
                        await asyncio.wait_for(changed.wait(), delay_s)
        finally:
            del self._changed[pipeline]


def _crash_text(ending: str, last_line: str = "") -> str:
    quoted = f" (last message: {last_line[:QUOTED_CHARS_MAX]})" if last_line else ""
    return f"the pipeline's worker {ending}{quoted}; see the host's log"


async def _run(
    process: asyncio.subprocess.Process,
    pipeline: str,
    spec: WorkerSpec,
    changed: asyncio.Event,
    keep: Callable[[str], None],
) -> int:
    """Run a worker until it exits or `changed` is set, and return its exit status."""
    assert process.stderr is not None
    _log.info("started the worker of %s as process %d", pipeline, process.pid)
    copying = asyncio.create_task(copy_log(process.stderr, spec, keep))
    exited, outdated = asyncio.create_task(_exit(process)), asyncio.create_task(changed.wait())
    try:
        await asyncio.wait([exited, outdated], return_when=asyncio.FIRST_COMPLETED)
        if process.returncode is None:
            _log.info("stopping the worker of %s", pipeline)
            process.terminate()
            await asyncio.wait([exited], timeout=STOP_S)
        if process.returncode is None:
            _log.warning("killing the worker of %s, which did not stop in %g s", pipeline, STOP_S)
    finally:
        outdated.cancel()
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)  # Includes any processes that a driver started.
        code = await exited
        await asyncio.wait([copying], timeout=LAST_LINES_S)
        copying.cancel()
        Path(spec.socket).unlink(missing_ok=True)  # noqa: ASYNC240 - a local directory
    return code


async def _exit(process: asyncio.subprocess.Process) -> int:
    """Wait for a process to exit. `wait` also waits for its children to close their pipes."""
    while process.returncode is None:
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), 1.0)
    return process.returncode
