"""The samples of the README, the guide and the specification run unchanged."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import conveyor_raft
from conveyor_raft import (
    CommandRejected,
    KeyValueCommand,
    KeyValueStateMachine,
    RaftConfig,
    RaftNode,
    RouterCommand,
    RouterStateMachine,
    UnknownInSession,
)
from conveyor_raft.config import RECONFIGURABLE
from conveyor_raft.router import RouterState

README = Path(__file__).parent.parent / "README.md"
GUIDE = (Path(__file__).parents[3] / "docs" / "raft.md").read_text()
NAMES = re.compile(r"`(\w+)`")
PYTHON = re.compile(r"```python\n(.*?)```", re.DOTALL)
(FIRST_CLUSTER,) = PYTHON.findall(README.read_text())
PROGRAM, SESSION = PYTHON.findall(GUIDE)


def free_ports(count: int) -> list[int]:
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


def on_free_ports(sample: str) -> str:
    ports = dict(zip(("7001", "7002", "7003"), free_ports(3), strict=True))
    return re.sub(r"700[123]", lambda found: str(ports[found[0]]), sample)


def output_of(script: str, directory: Path) -> str:
    done = subprocess.run(
        [sys.executable, "-c", script],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.processes
def test_the_first_cluster_runs_twice(tmp_path: Path) -> None:
    """The second run finds the cluster that the first one left on disk."""
    script = on_free_ports(FIRST_CLUSTER)
    for _ in range(2):
        assert output_of(script, tmp_path) == "{'color': b'green'}\n"


@pytest.mark.long
@pytest.mark.processes
def test_the_program_of_the_guide_prints_what_the_guide_shows(tmp_path: Path) -> None:
    """It runs as a script in an empty directory."""
    (shown,) = re.findall(r"```text\n(.*?)```", GUIDE, re.DOTALL)
    assert output_of(on_free_ports(PROGRAM), tmp_path) == shown


@pytest.mark.asyncio
async def test_the_state_machine_sample_works() -> None:
    """The sample returns results, rejects commands, and restores from its snapshot."""
    namespace: dict[str, object] = {}
    exec(PROGRAM.removesuffix("asyncio.run(main())\n"), namespace)
    accounts = namespace["Accounts"]
    assert isinstance(accounts, type)
    machine, again = accounts(), accounts()
    async with RaftNode(RaftConfig(node_id=1), machine) as node:
        assert await node.propose(("ann", 5)) == 5
        with pytest.raises(CommandRejected, match="ann has only 5"):
            await node.propose(("ann", -6))
    again.restore(machine.snapshot())
    assert again.state == {"ann": 5}


@pytest.mark.asyncio
async def test_the_session_sample_works() -> None:
    """The session sample runs inside a function, against a single node."""
    lines = SESSION.replace("\n", "\n    ")
    namespace: dict[str, Any] = {
        "UnknownInSession": UnknownInSession,
        "command": KeyValueCommand.put("colour", b"green"),
    }
    exec(f"async def sample(node):\n    {lines}", namespace)
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        await namespace["sample"](node)
        assert await node.state() == {"colour": b"green"}


def test_every_setting_is_in_the_table_with_what_can_change() -> None:
    """The table lists exactly the settings, and marks those that `reconfigure` accepts."""
    table = GUIDE.partition("## Settings")[2].partition("\n## ")[0]
    rows = [row for row in table.splitlines() if row.startswith("| `")]
    named = {
        name: "•" in row.split("|")[1] for row in rows for name in NAMES.findall(row.split("|")[1])
    }
    assert named == {name: name in RECONFIGURABLE for name in RaftConfig.model_fields}


@pytest.mark.asyncio
async def test_the_sample_of_the_specification() -> None:
    """The specification's sample creates a node, proposes a command and reads the state."""
    config = RaftConfig(
        node_id=1,
        election_timeout_min_ms=150,
        election_timeout_max_ms=300,
        heartbeat_interval_ms=50,
    )
    peers: list[str] = []
    state_machine = RouterStateMachine()
    node = await RaftNode.new(config, state_machine, peers)
    await node.propose(
        RouterCommand.RegisterService(
            service_id="s1", service_type="Source", endpoint="127.0.0.1:5000", service_name="s"
        )
    )
    state = await node.state()
    assert isinstance(state, RouterState)
    assert "s1" in state.services
    await node.shutdown()
    async with RaftNode(config, RouterStateMachine(), peers) as other:
        assert other.is_leader


@pytest.mark.parametrize(
    "name",
    [
        "RouterStateMachine",
        "RouterState",
        "LogStorage",
        "RaftNetwork",
        "RouterCommand",
        "NodeId",
        "Term",
        "LogIndex",
        "RaftCore",
        "RaftConfig",
        "RaftRole",
        "RaftTransport",
        "RaftTransportService",
        "RaftNode",
    ],
)
def test_the_names_of_the_specification_are_at_the_root(name: str) -> None:
    """Each name can be imported from the package root, and is in `__all__`."""
    assert name in conveyor_raft.__all__
    assert getattr(conveyor_raft, name) is not None


@pytest.mark.processes
def test_nothing_else_of_conveyor_is_imported() -> None:
    """Importing conveyor-raft loads no other Conveyor package."""
    code = "import sys, conveyor_raft; print([m for m in sys.modules if m.startswith('conveyor')])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    modules = {name.split(".")[0] for name in eval(done.stdout)}
    assert modules == {"conveyor_raft"}
