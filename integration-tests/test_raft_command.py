"""The `conveyor-raft` commands, against node processes and their data directories."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from harness.obedient_nodes import Processes, free_addresses

from conveyor_raft.cli.group import cli

Run = Callable[..., Result]


@pytest.fixture
def run() -> Run:
    """Call `conveyor-raft` with the given arguments. `typed` is its standard input."""

    def call(*words: object, typed: str | None = None, code: int = 0) -> Result:
        result = CliRunner().invoke(cli, [str(word) for word in words], input=typed)
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        assert result.exit_code == code, result.output
        return result

    return call


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[Processes]:
    """Three nodes that have a leader and one key."""
    found = Processes(tmp_path / "data", free_addresses(3))
    try:
        for node_id in (1, 2, 3):
            found.start(node_id)
        found.put("first")
        yield found
    finally:
        found.stop()


def until(condition: Any) -> None:
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.05)


def data(result: Any) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(result.stdout)
    assert found["schema_version"] == 1
    return found


@pytest.mark.long
def test_the_cluster_is_seen_whole_from_any_node(run: Any, processes: Any) -> None:
    """One endpoint gives the whole cluster's status as a table or JSON, including lost nodes."""
    endpoint = processes.addresses[2]
    table = run("status", "-e", endpoint, "--events").stdout
    assert "3 of 3 voters respond, 1 more may fail" in table
    assert all(address in table for address in processes.addresses)
    assert "E2001" in table
    seen = data(run("status", "-e", endpoint, "-o", "json"))
    assert [node["node_id"] for node in seen["nodes"]] == [1, 2, 3]
    assert [node["role"] for node in seen["nodes"]].count("leader") == 1
    assert {node["generation"] for node in seen["nodes"]} == {1}

    listed = data(run("members", "-e", endpoint, "-o", "json"))
    assert [one["part"] for one in listed["members"]] == ["voter"] * 3
    assert [one["raft_address"] for one in listed["members"]] == processes.addresses
    assert "replicate" in run("members", "-e", endpoint).stdout

    leader = seen["leader_id"]
    other = leader % 3 + 1
    assert run("transfer", "-e", endpoint, "--to", other).stdout == f"node {other} is the leader\n"
    until(lambda: data(run("status", "-e", endpoint, "-o", "json"))["leader_id"] == other)
    assert run("transfer", "-e", endpoint, "--to", other, "-o", "json").exit_code == 0
    follower = processes.addresses[leader - 1]
    assert run("transfer", "-e", follower, "--if-leader").stdout == f"node {other} is the leader\n"
    several = ",".join(processes.addresses)
    assert "exactly one address" in run("transfer", "-e", several, "--if-leader", code=2).stderr
    refused = run("transfer", "-e", endpoint, "--to", 9, code=1)
    assert "another voter" in refused.stderr

    processes.stop(leader)
    alive = [address for n, address in enumerate(processes.addresses, 1) if n != leader]
    table = run("status", "-e", alive[0]).stdout
    assert "2 of 3 voters respond, 0 more may fail" in table
    assert "unreachable" in table
    last = next(number for number in processes.running if number != other)
    processes.stop(other)
    lost = processes.addresses[last - 1]
    until(lambda: "has no leader" in run_any(run, "status", "-e", lost))
    refused = run("status", "-e", lost, code=4)
    assert "too few for a quorum" in refused.stdout
    assert "conveyor-raft recover" in refused.stderr
    assert run("transfer", "-e", lost, code=4).stdout == ""


def run_any(run: Any, *words: str) -> str:
    """Return a command's output, regardless of its exit code."""
    try:
        return str(run(*words).output)
    except AssertionError as error:
        return str(error)


@pytest.mark.long
def test_a_backup_travels_and_comes_back(run: Any, processes: Any, tmp_path: Path) -> None:
    """A backup is taken from any node, verified, listed, restored after a prompt, and deleted."""
    endpoint, file = processes.addresses[1], tmp_path / "monday.backup"
    taken = data(run("backup", "-e", endpoint, file, "-o", "json"))
    assert taken["state"]["machine"] == "conveyor_raft.key_value"
    assert "exists" in run("backup", "-e", endpoint, file, code=1).stderr
    assert data(run("backup", "-e", endpoint, "--list", "-o", "json"))["backups"] == []
    assert "backup  ok" in run("verify", file).stdout

    processes.put("second")
    assert "can be restored" in run("restore", "-e", endpoint, "--validate-only", file).stdout
    said = run("restore", "-e", endpoint, file, typed="n\n", code=1)
    assert "nothing was changed" in said.stderr
    assert "entries after the backup will be rolled back" in said.stderr
    until(lambda: processes.keys(1) == ["first", "second"])

    assert "generation 2 began" in run("restore", "-e", endpoint, file, typed="y\n").stdout
    for node_id in (1, 2, 3):
        until(lambda node_id=node_id: processes.keys(node_id) == ["first"])
    again = data(run("restore", "-e", endpoint, file, "--yes", "-o", "json"))
    assert again["generation"] == 3

    kept = data(
        run(
            "backup", "-e", endpoint, "--keep", "--description", "why", tmp_path / "b", "-o", "json"
        )
    )
    (listed,) = data(run("backup", "-e", endpoint, "--list", "-o", "json"))["backups"]
    assert (listed["description"], listed["node"]) == ("why", endpoint)
    name = listed["snapshot_id"]
    assert name in run("backup", "-e", endpoint, "--list").stdout
    assert endpoint in run("backup", "-e", endpoint, "--delete", name).stdout
    assert "no reachable node" in run("backup", "-e", endpoint, "--delete", name, code=3).stderr
    assert kept["description"] == "why"

    damaged = bytearray(file.read_bytes())
    damaged[-40] ^= 1
    file.write_bytes(damaged)
    assert "digest does not match" in run("restore", "-e", endpoint, file, "--yes", code=1).stderr
    assert "download the backup again" in run("verify", file, code=1).stderr


@pytest.mark.long
def test_a_lost_majority_is_recovered(run: Any, processes: Any, tmp_path: Path) -> None:
    """One survivor continues alone with all its data, and a former member is rejected."""
    survivor = processes.folder / "1"
    busy = run("inspect", survivor, code=4)
    assert "in use by process" in busy.stderr
    processes.put("agreed")
    until(lambda: processes.keys(1) == ["agreed", "first"])
    processes.stop()
    found = data(run("inspect", survivor, "-o", "json", "--entries", 3))
    assert (found["node_id"], len(found["members"]), len(found["entries"])) == (1, 3, 3)
    assert "not confirmed" in run("recover", survivor, typed="yes\n", code=1).stderr
    done = run("recover", survivor, typed="recover node 1\n")
    assert "may lose acknowledged data" in done.stderr
    former = tmp_path / "data" / "1.before-recover-1"
    assert str(former) in done.stdout
    assert "damaged" not in run("verify", survivor).stdout
    assert "damaged" not in run("verify", former).stdout
    processes.start(1, peers=[])
    until(lambda: processes.keys(1) == ["agreed", "first"])
    processes.put("afterwards")
    seen = data(run("status", "-e", processes.addresses[0], "-o", "json"))
    (node,) = seen["nodes"]
    assert (node["role"], node["generation"]) == ("leader", 2)
    assert seen["cluster_id"] != found["cluster_id"]
    # A member of the old cluster returns, and does not count towards the quorum.
    processes.start(2)
    table = run_any(run, "status", "-e", processes.addresses[0])
    assert "1 of 1 voters respond" in table
    assert processes.keys(1) == ["afterwards", "agreed", "first"]


@pytest.mark.long
def test_a_new_cluster_is_made_of_a_backup(run: Any, processes: Any, tmp_path: Path) -> None:
    """Three directories restored from one backup form a working cluster."""
    file = tmp_path / "monday.backup"
    run("backup", "-e", processes.addresses[0], file)
    processes.stop()
    members = [
        word
        for number, address in enumerate(processes.addresses, 1)
        for word in ("--member", f"{number}={address}")
    ]
    processes.folder = tmp_path / "new"
    ids = set()
    for node_id in (1, 2, 3):
        place = processes.folder / str(node_id)
        made = data(
            run("restore", file, "--data-dir", place, "--node-id", node_id, *members, "-o", "json")
        )
        ids.add(made["cluster_id"])
        assert "damaged" not in run("verify", place).stdout
        refused = run("restore", file, "--data-dir", place, "--node-id", node_id, *members, code=1)
        assert "is not empty" in refused.stderr
    assert len(ids) == 1
    for node_id in (1, 2, 3):
        processes.start(node_id)
    processes.put("afterwards")
    for node_id in (1, 2, 3):
        until(lambda node_id=node_id: processes.keys(node_id) == ["afterwards", "first"])
    seen = data(run("status", "-e", processes.addresses[0], "-o", "json"))
    assert {node["generation"] for node in seen["nodes"]} == {2}
    assert {seen["cluster_id"]} == ids
