"""The worker process, which serves the connector stages of one pipeline or checks one stage.

`launch.py` describes how it is started. SIGTERM drains it.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

from conveyor_connectors.host.findings import findings_of
from conveyor_connectors.host.hosted import HostedStage
from conveyor_connectors.host.launch import DRAIN_S, WorkerSpec
from conveyor_connectors.host.preloading import preload
from conveyor_connectors.host.sockets import announce
from conveyor_connectors.host.stages import catalog_of
from conveyor_sdk import Server
from conveyor_sdk.log_lines import flush_standard_error, standard_error_handler
from conveyor_sdk.process import local_token
from conveyor_sdk.process.allocator import keep_freed_memory
from conveyor_sdk.process.redaction import hide_secrets, redacted
from conveyor_sdk.wire.connectors_pb2 import ConnectorCheckResponse

FIRST_LISTING_S = 2.0
"""How long a starting worker waits for its sources' partitions before it serves the others."""
CLOSE_S = 3.0
"""How long the stages may take to close their connections."""

_log = logging.getLogger("conveyor_connectors.worker")


class _RedactingFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return redacted(super().format(record))


async def _serve(spec: WorkerSpec) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    catalog = catalog_of(spec)
    stages = [HostedStage(wanted, spec, catalog) for wanted in spec.stages]
    gc.freeze()  # Batches of records cause full collections, which need not visit the modules.
    changed = partial(announce, Path(spec.socket))
    listings = [asyncio.create_task(stage.keep_described(changed)) for stage in stages]
    with suppress(TimeoutError):
        async with asyncio.timeout(FIRST_LISTING_S):
            for stage in stages:
                await stage.described.wait()
    environ = {local_token.VARIABLE: spec.token} if spec.token else {}
    services = [stage.service for stage in stages]
    async with Server(services, host=f"unix:{spec.socket}", drain=DRAIN_S, environ=environ):
        changed()
        await stopping.wait()
        for listing in listings:
            listing.cancel()
    await asyncio.wait([asyncio.create_task(_close(stage)) for stage in stages], timeout=CLOSE_S)


async def _close(stage: HostedStage) -> None:
    try:
        await stage.resources.aclose()
    except Exception:
        _log.exception("cannot close the connections of %s", stage.service.name)


async def _check(spec: WorkerSpec) -> None:
    """Write the findings to standard output, and anything that a driver prints to the log."""
    with os.fdopen(os.dup(1), "wb") as output:
        os.dup2(2, 1)
        output.write(ConnectorCheckResponse(findings=await findings_of(spec)).SerializeToString())


def _exit_with_host() -> None:
    while os.read(0, 1):
        pass
    with suppress(ProcessLookupError):  # The worker may not lead a process group.
        os.killpg(os.getpid(), signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGKILL)


def main() -> None:
    """Run the worker that standard input describes."""
    preload(sys.argv[1:], sys.stdin.fileno())
    line = sys.stdin.buffer.readline()
    if not line.endswith(b"\n"):
        sys.exit("error: a worker is started by its host; run conveyor-connectors instead")
    threading.Thread(target=_exit_with_host, name="host", daemon=True).start()
    spec = WorkerSpec.from_line(line)
    hide_secrets(spec.secrets)
    os.environ["CONVEYOR_STATE"] = spec.state  # For stateful services that name no database.
    handler = standard_error_handler()
    handler.setFormatter(_RedactingFormatter("%(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    keep_freed_memory()
    status = 0
    try:
        asyncio.Runner().run(_serve(spec) if spec.socket else _check(spec))
    except BaseException:
        _log.exception("the worker failed")
        status = 1
    with suppress(OSError):
        sys.stdout.flush()
    flush_standard_error(1.0)
    os._exit(status)  # A normal exit would wait for threads that are blocked in a driver.


if __name__ == "__main__":
    main()
