"""The lock of a data directory, and the holder that its error names."""

from __future__ import annotations

import fcntl
import subprocess
import sys
from pathlib import Path

import pytest

from conveyor_raft.errors import Locked
from conveyor_raft.storage.directory import DirectoryLock


@pytest.mark.processes
def test_whoever_was_left_behind_is_not_taken_for_a_dead_process(tmp_path: Path) -> None:
    """If the lock's owner has exited, the error points to an inherited descriptor."""
    ended = subprocess.run(
        [sys.executable, "-c", "import os; print(os.getpid())"],
        capture_output=True,
        text=True,
        check=True,
    )
    with (tmp_path / "LOCK").open("w") as copy:
        copy.write(ended.stdout)
        copy.flush()
        fcntl.flock(copy, fcntl.LOCK_EX)
        with pytest.raises(Locked, match=r"process \d+ left behind \(find it with `fuser .*LOCK`"):
            DirectoryLock(tmp_path).acquire()
    lock = DirectoryLock(tmp_path)
    lock.acquire()
    lock.release()
