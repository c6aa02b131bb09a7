"""Directories that belong to another user, are on a read-only disk, or are missing."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

COMMANDS = ("inspect", "verify", "recover")
AS_NOBODY = """
import os
from conveyor_raft.cli import group
from conveyor_raft.cli.commands import inspect, recover, verify
from conveyor_raft.cli.main import main
os.setgroups([]); os.setgid(65534); os.setuid(65534)
main()
"""


def command(*words: object, program: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    """Call the command in a process of its own."""
    program = program or (sys.executable, "-m", "conveyor_raft.cli.main")
    return subprocess.run(
        [*program, *map(str, words)], capture_output=True, text=True, check=False, timeout=120
    )


def mounted(path: Path, *words: object, options: str = "bind") -> subprocess.CompletedProcess[str]:
    """Run the command in a private mount namespace where `path` is a mount point."""
    script = 'mount --bind "$0" "$0" && mount -o remount,"$1" "$0" && shift && exec "$@"'
    outside = ("unshare", "--map-root-user", "--mount", "sh", "-c", script, str(path), options)
    return command(*words, program=(*outside, sys.executable, "-m", "conveyor_raft.cli.main"))


@pytest.fixture
def mounts(tmp_path: Path) -> None:
    """Skip the test if private mount namespaces are unavailable."""
    if shutil.which("unshare") is None or mounted(tmp_path, "--version").returncode:
        pytest.skip("this system lets no process have mounts of its own")


@pytest.fixture
def seen(left: Path) -> Iterator[Path]:
    """A node's directory in a location that all users can traverse."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        shutil.move(left, Path(folder) / "node")
        yield Path(folder) / "node"


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_the_directory_of_another_user_is_refused(seen: Path, tmp_path: Path) -> None:
    """A permission error on the directory or its parent suggests sudo."""
    (tmp_path / "closed").mkdir(mode=0o700)
    for name in COMMANDS:
        for path in (seen, tmp_path / "closed" / "node"):
            done = command(name, path, program=(sys.executable, "-c", AS_NOBODY))
            assert done.returncode == 1, done.stderr
            assert "Permission denied" in done.stderr
            assert "or with sudo" in done.stderr
    (backup,) = (seen / "backups").iterdir()
    shutil.copy(backup, seen.parent / "monday.backup")
    (seen.parent / "monday.backup").chmod(0o600)
    closed = command(
        "verify", seen.parent / "monday.backup", program=(sys.executable, "-c", AS_NOBODY)
    )
    assert closed.returncode == 1
    assert "or with sudo" in closed.stderr
    assert "damaged" not in closed.stderr


@pytest.mark.long
@pytest.mark.usefixtures("mounts")
def test_a_read_only_disk_can_be_read(left: Path) -> None:
    """`inspect` and `verify` work on a read-only disk, and `recover` fails at once."""
    for name in ("inspect", "verify"):
        done = mounted(left, name, left, options="bind,ro")
        assert (done.returncode, done.stderr) == (0, "")
        assert "cannot be locked" not in done.stdout
    refused = mounted(left, "recover", left, options="bind,ro")
    assert refused.returncode == 1
    assert "mount it read-write" in refused.stderr
    assert "last resort" not in refused.stderr
    (left / "LOCK").unlink()
    for name in ("inspect", "verify"):
        done = mounted(left, name, left, options="bind,ro")
        assert done.returncode == 0, done.stderr
        assert (
            "the disk is read-only, so the directory cannot be locked" in done.stdout + done.stderr
        )
    assert not (left / "LOCK").exists()


@pytest.mark.long
def test_what_is_missing_is_not_found(tmp_path: Path) -> None:
    """Every command exits with status 3 for a missing path."""
    for name in COMMANDS:
        done = command(name, tmp_path / "none")
        assert done.returncode == 3, done.stderr
        assert f"{tmp_path / 'none'} does not exist" in done.stderr
        assert "next: check the path" in done.stderr


@pytest.mark.long
@pytest.mark.usefixtures("mounts")
def test_a_volume_is_recovered_where_it_is(left: Path) -> None:
    """A mount point cannot be renamed, so the original content is kept inside it."""
    done = mounted(left, "recover", "--yes-i-may-lose-data", left)
    assert done.returncode == 0, done.stderr
    assert f"original directory: {left / 'before-recover-1'}" in done.stdout
    assert [path.name for path in left.parent.iterdir()] == [left.name]
    for path in (left, left / "before-recover-1"):
        assert command("verify", path).returncode == 0
