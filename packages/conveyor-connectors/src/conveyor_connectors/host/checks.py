"""Runs `Check` in a process of its own, which can be killed if a driver blocks."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace

from conveyor_connectors.host.launch import WorkerSpec, start_worker
from conveyor_connectors.host.worker_log import copy_log
from conveyor_connectors.shared.processes import exit_text
from conveyor_sdk.wire.connectors_pb2 import ConnectorCheckResponse, ConnectorFinding

TIMEOUT_S = 45.0


async def run_check(spec: WorkerSpec, timeout_s: float = TIMEOUT_S) -> list[ConnectorFinding]:
    """Check the only stage of `spec`. A crash or a timeout is reported as a finding."""
    process = await start_worker(replace(spec, socket=""), stdout=asyncio.subprocess.PIPE)
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await asyncio.gather(process.stdout.read(), copy_log(process.stderr, spec))
            code = await process.wait()
        if code == 0 and output:
            return list(ConnectorCheckResponse.FromString(output).findings)
        message, remedy = f"the check {exit_text(code)}", "See the connector host's log."
    except TimeoutError:
        message = f"the check did not finish within {timeout_s:g} s"
        remedy = "Check that the connector host can reach the server, and that the server responds."
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    subject = spec.stages[0].connector
    return [ConnectorFinding(subject=subject, status="error", message=message, remedy=remedy)]
