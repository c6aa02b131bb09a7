"""Locks in real processes: the guide's examples, forked workers and a killed holder."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from conveyor_control import LockTimeout, SyncLocks

pytestmark = pytest.mark.processes
GUIDE = (Path(__file__).parents[4] / "docs" / "locks.md").read_text()
SAMPLES = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", GUIDE, re.DOTALL)
WORKERS = """
import multiprocessing, pathlib
from conveyor_control import SyncLocks

locks, file = SyncLocks("store", ttl=60), pathlib.Path("count")

def increment(_):
    assert not inherited.is_held()
    with locks.lock("count"):
        file.write_text(str(int(file.read_text()) + 1))

file.write_text("0")
with locks.lock("parent") as inherited, multiprocessing.get_context("fork").Pool(3) as pool:
    pool.map(increment, range(30))
print(file.read_text())
"""
HOLDER = """
import time
from conveyor_control import SyncLocks

with SyncLocks(".", ttl=5, owner="victim").lock("job") as lock:
    print(lock.token, flush=True)
    time.sleep(120)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "output"), [*SAMPLES, (WORKERS, "30\n")], ids=["lock", "sync", "election", "forks"]
)
def test_a_program_prints_its_output(program, output, tmp_path):
    command = [sys.executable, "-c", program]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=90) == output


@pytest.mark.long
def test_the_lock_of_a_killed_process_is_taken_over(tmp_path):
    command = [sys.executable, "-c", HOLDER]
    with (
        SyncLocks(tmp_path) as locks,
        subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE) as holder,
    ):
        try:
            assert holder.stdout.readline() == b"1\n"
            assert locks.holder("job") == ("victim", 1)
            with pytest.raises(LockTimeout, match="victim"), locks.lock("job", timeout=0):
                pass
        finally:
            holder.kill()
        with locks.lock("job", timeout=60) as lock:
            assert lock.token == 2
