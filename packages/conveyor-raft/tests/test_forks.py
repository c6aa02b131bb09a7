"""A node beside forked workers: what it held is free when it ends, or is killed."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

BESIDE_A_WORKER = """
import asyncio, os, sys, time
import conveyor_raft
from conveyor_raft import KeyValueStateMachine, RaftConfig

kind, port, end = sys.argv[1:]

async def once():
    config = RaftConfig(node_id=1, data_dir="data", listen_address=f"127.0.0.1:{port}")
    async with getattr(conveyor_raft, kind)(config, KeyValueStateMachine()) as node:
        await node.wait_for_leader(timeout=60)
        if end == "killed" and not os.fork():
            os.close(1)  # Who reads the output must not wait for this process.
            time.sleep(120)
            os._exit(0)
        print(os.getpid(), flush=True)
        if end == "killed":
            await asyncio.sleep(120)

asyncio.run(once())
"""


@pytest.mark.processes
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["RaftNode", "IsolatedRaftNode"])
def test_a_node_starts_again_while_workers_of_its_killed_process_live(
    kind: str, tmp_path: Path
) -> None:
    """On the same directory and port; the worker is still there when it has started."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = str(free.getsockname()[1])

    program = [sys.executable, "-c", BESIDE_A_WORKER, kind, port]
    with subprocess.Popen(
        [*program, "killed"],
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as first:
        try:
            assert first.stdout is not None
            assert int(first.stdout.readline()) == first.pid
            os.kill(first.pid, signal.SIGKILL)
            first.wait()
            deadline = time.monotonic() + 60
            # Raft's process may take a moment to end after the application's.
            while subprocess.run(
                [*program, "well"], cwd=tmp_path, timeout=60, check=False
            ).returncode:
                assert time.monotonic() < deadline
            os.killpg(first.pid, 0)  # The worker is there.
        finally:
            os.killpg(first.pid, signal.SIGKILL)
