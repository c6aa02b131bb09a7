"""A node's port and directory are released when it exits, despite forked workers."""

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


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["RaftNode", "IsolatedRaftNode"])
def test_a_node_starts_again_while_workers_of_its_killed_process_live(
    kind: str, tmp_path: Path
) -> None:
    """A node restarts on the same directory and port while the old worker is still running."""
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
            os.killpg(first.pid, 0)  # The worker is still running.
        finally:
            os.killpg(first.pid, signal.SIGKILL)


USED_IN_A_CHILD = """
import asyncio, os, threading
import conveyor_raft, sys
from conveyor_raft import ForkedProcess, KeyValueCommand, KeyValueStateMachine, RaftConfig

loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()

def call(coroutine):
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result(60)

kind = getattr(conveyor_raft, sys.argv[1])
node = call(kind.new(RaftConfig(node_id=1, data_dir="data"), KeyValueStateMachine()))
call(node.wait_for_leader(timeout=60))
unstarted = conveyor_raft.RaftNode(RaftConfig(node_id=2), KeyValueStateMachine())
put, bound_before = KeyValueCommand.put("k", b"v"), node.propose

async def use_unstarted():
    async with unstarted:
        await unstarted.propose(put)

if not os.fork():
    print(node.is_leader, node.leader_id, "forked child" in node.status().stopped_because)
    for operation in (
        lambda: call(node.propose(put)),
        lambda: asyncio.run(node.propose(put)),
        lambda: asyncio.run(bound_before(put)),
        lambda: node.propose_nowait(put),
        lambda: call(node.propose_many([put])),
        lambda: asyncio.run(node.state()),
        lambda: call(node.wait_for_leader()),
        lambda: call(node.wait_stopped()),
        lambda: call(node.shutdown()),
        node.session,
        node.watch,
    ):
        try:
            operation()
        except ForkedProcess as error:
            print(f"runs in process {os.getppid()}" in str(error))
    asyncio.run(use_unstarted())
    print("child done", flush=True)
    os._exit(0)
os.wait()
call(node.propose(put))
print(node.is_leader)
call(node.shutdown())
"""


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("kind", ["RaftNode", "IsolatedRaftNode"])
def test_a_node_raises_in_a_forked_child_and_keeps_running_in_the_parent(
    kind: str, tmp_path: Path
) -> None:
    """As under `gunicorn --preload`, the node's event loop runs in a thread of the parent."""
    program = [sys.executable, "-c", USED_IN_A_CHILD, kind]
    output = subprocess.check_output(program, cwd=tmp_path, text=True, timeout=120)
    assert output.splitlines() == ["False None True", *["True"] * 11, "child done", "True"]
