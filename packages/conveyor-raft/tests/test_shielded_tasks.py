"""Nodes that a program leaves open shut down cleanly when `asyncio.run` cancels them."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from conveyor_raft.support.shielded_tasks import run_to_the_end, spare_grpc_servers

LEFT_OPEN = """
import asyncio, signal, sys
from conveyor_raft import KeyValueStateMachine, RaftConfig, RaftNode

peers = {number: f"127.0.0.1:{port}" for number, port in enumerate(sys.argv[1:], 1)}
nodes = []

async def main(end):
    nodes.clear()
    for n in peers:
        config = RaftConfig(node_id=n, data_dir=f"data/{n}")
        nodes.append(await RaftNode.new(config, KeyValueStateMachine(), peers))
    await nodes[0].wait_for_leader(timeout=30)
    end()
    await asyncio.sleep(60)

def fail():
    raise ValueError("by the user's code")

signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell may have switched it off

for end in (fail, lambda: signal.raise_signal(signal.SIGINT)):
    try:
        asyncio.run(main(end))
    except (ValueError, KeyboardInterrupt) as error:
        print(type(error).__name__)
loop = asyncio.new_event_loop()
try:
    loop.run_until_complete(main(fail))
except ValueError:
    print("left running")
"""


@pytest.mark.long
@pytest.mark.processes
def test_a_program_that_fails_ends_and_may_begin_again(tmp_path: Path) -> None:
    """An error, Ctrl-C or an abandoned loop leaves no port or directory locked."""
    sockets = [socket.socket() for _ in range(3)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    ports = [str(one.getsockname()[1]) for one in sockets]
    for one in sockets:
        one.close()
    done = subprocess.run(
        [sys.executable, "-c", LEFT_OPEN, *ports],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.stdout.split("\n") == ["ValueError", "KeyboardInterrupt", "left running", ""]
    assert done.returncode == 0, done.stderr


@pytest.mark.asyncio
async def test_work_goes_on_when_its_caller_is_cancelled() -> None:
    """Shielded work completes however often all visible tasks are cancelled."""
    begun, may_end, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def close() -> None:
        begun.set()
        await may_end.wait()
        ended.set()

    caller = asyncio.create_task(run_to_the_end(close()))
    await begun.wait()
    for _ in range(3):
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.sleep(0)
    may_end.set()
    await caller
    assert ended.is_set()


@pytest.mark.asyncio
async def test_the_loops_own_way_to_make_tasks_is_kept() -> None:
    """An existing task factory is called once per task, however many servers start."""
    made = []

    def factory(loop: asyncio.AbstractEventLoop, work: object, **options: object) -> object:
        made.append(work)
        return asyncio.Task(work, loop=loop, **options)

    loop = asyncio.get_running_loop()
    loop.set_task_factory(factory)
    spare_grpc_servers()
    spare_grpc_servers()
    work = asyncio.sleep(0, "done")
    assert await asyncio.create_task(work, name="named") == "done"
    assert made == [work]
