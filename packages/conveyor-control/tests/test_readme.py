"""The programs in the README and in the guide run as they are printed."""

from __future__ import annotations

import asyncio
import re
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import conveyor_control
from conveyor_control import NotTheLeader, RemoteStore

README = Path(__file__).parent.parent / "README.md"
GUIDE = (Path(__file__).parents[3] / "docs" / "control.md").read_text()
SAMPLES = re.findall(r"```python\n(.*?)```\n(?:\n```text\n(.*?)```)?", GUIDE, re.DOTALL)
"""Each program of the guide, and the output that is printed below it."""
OBJECTS, SCHEDULER = (sample for sample, output in SAMPLES if not output)


def run(sample: str, directory: Path) -> str:
    command = [sys.executable, "-c", sample]
    return subprocess.run(
        command, cwd=directory, stdout=subprocess.PIPE, text=True, timeout=60, check=True
    ).stdout


@pytest.mark.processes
def test_the_readme_example_counts_its_runs(tmp_path: Path) -> None:
    (sample,) = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    assert run(sample, tmp_path) == "run 1, fencing token 1\n"
    assert run(sample, tmp_path) == "run 2, fencing token 2\n"


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(
    ("sample", "output"),
    [pytest.param(*one, id=str(number)) for number, one in enumerate(SAMPLES) if one[1]],
)
def test_an_example_of_the_guide_prints_its_output(
    sample: str, output: str, tmp_path: Path
) -> None:
    assert run(with_free_gossip_ports(sample), tmp_path) == output


def with_free_gossip_ports(sample: str) -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as one, socket.socket(type=socket.SOCK_DGRAM) as two:
        for free, port in ((one, "7946"), (two, "7947")):
            free.bind(("127.0.0.1", 0))
            sample = sample.replace(f':{port}"', f':{free.getsockname()[1]}"')
    return sample


def started(log: Path) -> list[str]:
    return log.read_text().splitlines()


def wait_for_jobs(logs: list[Path], count: int) -> None:
    """Wait until one of these processes has started `count` jobs."""
    end = time.monotonic() + 30
    while all(len(started(log)) < count for log in logs):
        assert time.monotonic() < end, "nobody starts jobs"
        time.sleep(0.05)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
def test_jobs_go_on_when_the_leader_dies_or_freezes_and_none_is_started_twice(
    tmp_path: Path,
) -> None:
    sample = SCHEDULER
    assert sample.count("\n") <= 62
    script = tmp_path / "scheduler.py"
    script.write_text(sample)
    logs = [tmp_path / f"{number}.log" for number in (1, 2, 3)]
    processes = []
    for number, log in enumerate(logs, 1):
        command = [sys.executable, script, str(number), tmp_path / "shared"]
        with log.open("wb") as output:
            processes.append(subprocess.Popen(command, stdout=output))
    try:
        for blow in (signal.SIGSTOP, signal.SIGKILL):
            others = [log for log in logs if not started(log)]
            wait_for_jobs(others, 2)
            leader = next(log for log in others if started(log))
            processes[logs.index(leader)].send_signal(blow)
        wait_for_jobs([log for log in logs if not started(log)], 2)
        for process in processes:
            process.send_signal(signal.SIGCONT)
        time.sleep(0.5)  # Give the resumed process time to misbehave.
    finally:
        for process in processes:
            process.kill()
            process.wait()
    jobs = [line for log in logs for line in started(log)]
    assert len(set(jobs)) == len(jobs) >= 6


async def leader(address: str) -> int:
    """Ask node 1 for the leader's ID."""
    async with RemoteStore({1: address}) as store:
        try:
            await store.create("who", b"")
        except NotTheLeader as error:
            return error.leader_id
    return 1


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
def test_any_two_processes_keep_the_objects(tmp_path: Path) -> None:
    sample = OBJECTS
    with ExitStack() as stack:
        free = [stack.enter_context(socket.socket()) for _ in range(6)]
        for listening, port in zip(free, re.findall(r"127\.0\.0\.1:(\d+)", sample), strict=True):
            listening.bind(("127.0.0.1", 0))
            sample = sample.replace(port, str(listening.getsockname()[1]))
    (tmp_path / "objects.py").write_text(sample)
    command = [sys.executable, "objects.py"]

    def count() -> str:
        ran = subprocess.run(
            command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=60, check=True
        )
        return ran.stdout

    nodes = [subprocess.Popen([*command, str(me)], cwd=tmp_path) for me in (1, 2, 3)]
    try:
        assert count() == "1 True\n"
        store = re.findall(r"127\.0\.0\.1:\d+", sample)[3]
        nodes[asyncio.run(leader(store)) - 1].kill()
        assert count() == "2 True\n"
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def test_every_class_that_the_guide_names_is_there() -> None:
    prose = re.sub(r"```.*?```", "", GUIDE, flags=re.DOTALL)
    names = set(re.findall(r"`([A-Z][a-z]+[A-Z][A-Za-z]+)[`.(]", prose)) - {"CountingNode"}
    assert len(names) > 20
    assert not [name for name in names if not hasattr(conveyor_control, name)]
