"""The blocking nodes serve threads and processes, and report every outcome correctly."""

from __future__ import annotations

import asyncio
import operator
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conveyor_raft import (
    KeyValueCommand,
    KeyValueState,
    KeyValueStateMachine,
    RaftConfig,
    RaftNode,
    SharedRaftNode,
    SyncRaftNode,
    errors,
)

put = KeyValueCommand.put


def config(data_dir=None, node_id=1):
    return RaftConfig(
        node_id=node_id, data_dir=data_dir, propose_timeout_ms=60_000, disk_stall_timeout_ms=60_000
    )


@pytest.fixture
def node():
    with SyncRaftNode(config(), KeyValueStateMachine()) as node:
        yield node


def test_threads_share_a_node_and_get_copies(node):
    before = node.read(lambda state: state)
    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(lambda key: node.propose(put(str(key), b"")).changed, range(50)))
    assert len(node.propose_many([put("a", b"1"), put("b", b"2")])) == 2
    assert (len(before), node.read(len), node.read(KeyValueState.get, "a")) == (0, 52, b"1")
    assert node.call(RaftNode.snapshot) == node.status().applied_index


@pytest.mark.asyncio
async def test_another_event_loop_can_call_it(node):
    await node.apropose(put("a", b"1"))
    assert await node.aread(dict, consistency="local") == {"a": b"1"}


def test_a_result_that_cannot_be_copied_does_not_hide_a_write(node):
    with pytest.raises(TypeError, match="return plain data"):
        node.read(lambda state: (key for key in state))
    with pytest.raises(errors.ResultNotKept, match="the call succeeded"):
        node.call(lambda _: asyncio.sleep(0, threading.Lock()))


def test_a_shutdown_makes_calls_in_progress_unknown_and_rejects_later_ones(node):
    began = threading.Event()

    async def wait(_):
        began.set()
        await asyncio.Event().wait()

    with ThreadPoolExecutor() as pool:
        pending = pool.submit(node.call, wait)
        began.wait()
        node.shutdown()
        assert isinstance(pending.exception(), errors.UnknownOutcome)
    with pytest.raises(errors.ShuttingDown):
        node.propose(put("a", b""))


def test_forwarding_is_on_unless_it_is_set(node):
    off = RaftConfig(node_id=1, forward_proposals=False)
    assert node.config.forward_proposals
    assert not SyncRaftNode(off, KeyValueStateMachine()).config.forward_proposals


def test_a_shared_node_needs_a_directory_and_a_factory(tmp_path):
    with pytest.raises(ValueError, match="data_dir"):
        SharedRaftNode(config(), KeyValueStateMachine)
    with pytest.raises(TypeError, match="class KeyValueStateMachine instead of an instance"):
        SharedRaftNode(config(tmp_path), KeyValueStateMachine())


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
def test_a_worker_calls_the_host_and_takes_over_from_it(tmp_path):
    directory = tmp_path / ("longer than a socket address " * 4)
    host, worker, stranger = (
        SharedRaftNode(config(directory, node_id), KeyValueStateMachine) for node_id in (1, 1, 2)
    )
    with host, worker:
        worker.propose(put("a", b"1"))
        for node in (host, worker):
            assert node.read(dict) == {"a": b"1"}
            assert node.status().leader_id == node.wait_for_leader().node_id
            with pytest.raises(KeyError):
                node.read(operator.getitem, "missing")
            with pytest.raises(TypeError, match="module-level function"):
                node.read(lambda state: 1)
        with stranger, pytest.raises(errors.WrongIdentity, match="in use by node 1"):
            stranger.status()
        assert (directory / "workers").stat().st_mode & 0o077 == 0

        with ThreadPoolExecutor(4) as pool:
            results = pool.map(worker.propose, [put(str(key), b"") for key in range(200)])
            next(results)
            host.shutdown()
            assert all(result.changed for result in results)
        assert worker.read(len) == 201


@pytest.mark.processes
@pytest.mark.long
def test_a_killed_raft_process_is_restarted(tmp_path):
    with SharedRaftNode(config(tmp_path), KeyValueStateMachine) as node:
        node.propose(put("a", b"1"))
        os.kill(int((tmp_path / "LOCK").read_text()), signal.SIGKILL)
        assert node.read(dict) == {"a": b"1"}


FORKING = """
import os, sys
from conveyor_raft import *

def size(state):
    return len(state)

config = RaftConfig(node_id=1, data_dir="d", propose_timeout_ms=60000, disk_stall_timeout_ms=60000)
node = {}.start()
node.propose(KeyValueCommand.put("a", b""))
print(node.read(size), flush=True)
if not os.fork():
    try:
        node.propose(KeyValueCommand.put("b", b""))
    except ForkedProcess as error:
        print("SharedRaftNode" in str(error))
    sys.exit()
print(os.wait()[1], node.read(size))
"""


@pytest.mark.processes
@pytest.mark.long
@pytest.mark.parametrize(
    ("node", "output"),
    [
        ("SharedRaftNode(config, KeyValueStateMachine)", "1\n0 2\n"),
        ("SyncRaftNode(config, KeyValueStateMachine())", "1\nTrue\n0 1\n"),
    ],
    ids=["shared", "sync"],
)
def test_calls_and_a_fork_during_an_import_and_an_exit_without_shutdown(tmp_path, node, output):
    (tmp_path / "app.py").write_text(FORKING.format(node))
    command = [sys.executable, "-c", "import app"]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=90, check=False
    )
    assert (done.returncode, done.stdout) == (0, output), done.stderr
    assert "Traceback" not in done.stderr
