"""Three applications that compute for five seconds do not disturb their cluster."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]
BUSY = Path(__file__).with_name("busy.py")
ELECTION_TIMEOUT_MS = 900
"""Six times the default, because other tests share the CPU cores."""


@pytest.mark.processes
@pytest.mark.long
async def test_a_busy_application_delays_no_heartbeat() -> None:
    """The term stays the same, and heartbeat gaps stay well below the election timeout."""
    sockets = [socket.socket() for _ in range(3)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    addresses = ",".join(f"127.0.0.1:{one.getsockname()[1]}" for one in sockets)
    for one in sockets:
        one.close()
    processes = [
        await asyncio.create_subprocess_exec(
            *(sys.executable, str(BUSY), str(number), addresses, str(ELECTION_TIMEOUT_MS)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        for number in (1, 2, 3)
    ]

    async def ask(process: asyncio.subprocess.Process, command: str) -> dict[str, Any]:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(json.dumps(command).encode() + b"\n")
        return dict(json.loads(await process.stdout.readline()))

    async def ask_all(command: str) -> list[dict[str, Any]]:
        return await asyncio.gather(*(ask(process, command) for process in processes))

    try:
        async with asyncio.timeout(110):
            for process in processes:
                assert process.stdout is not None
                assert b"ready" in await process.stdout.readline()
            before = await ask_all("status")
            for burst in ("compute", "encode"):
                after = await ask_all(burst)
                assert {one["term"] for one in after} == {one["term"] for one in before}
                assert [one["leads"] for one in after] == [one["leads"] for one in before]
                assert max(one["gap_ms"] for one in after) <= 50 + ELECTION_TIMEOUT_MS / 3
            await ask_all("put")
            assert ["a"] in [one["state"] for one in await ask_all("status")]
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.wait()
