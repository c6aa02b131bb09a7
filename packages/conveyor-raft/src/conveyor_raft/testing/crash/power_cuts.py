"""Power cuts of a real ext4 file system on a loop device.

A child process runs a plan. At a random moment, the file system is shut down without writeback
(`FS_IOC_SHUTDOWN`, as in xfstests) and the child is killed. Remounting then replays the journal, as
after a power cut.

This needs Linux, root, a loop device and `mkfs.ext4`. `obstacle` reports what is missing.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import random
import shutil
import signal
import struct
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from conveyor_raft.storage.hard_state import fsync_directory
from conveyor_raft.testing.crash.kills import last_told, tell
from conveyor_raft.testing.crash.lives import DATA, find_storage, live, states_of
from conveyor_raft.testing.crash.operations import read_image
from conveyor_raft.testing.crash.plan import Step, make_plan
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import DiskVerdict, Judgement, judge_crash, states

PLAN_LENGTH = 300
_FILE_SYSTEM_BYTES = 64 * 1024 * 1024
_FS_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_WRITING = struct.pack("I", 2)
_SECONDS_MAX = 0.6
_SELF_TEST_CUTS_MAX = 25
_HELD_SECONDS_MAX = 30.0


def obstacle() -> str:
    """Return why power cuts are unavailable on this machine, or an empty string."""
    if os.geteuid() != 0:
        return "mounting a file system needs root"
    missing = [
        name for name in ("mkfs.ext4", "losetup", "mount", "umount") if not shutil.which(name)
    ]
    if missing:
        return f"{', '.join(missing)} is not installed"
    if not Path("/dev/loop-control").exists():
        return "there is no loop device"
    return ""


def run_power_cuts(seed: int, cuts: int, scratch: Path, keep: Path, storage: str) -> Report:
    """Run the power cuts, or report them as skipped if they are unavailable."""
    report = Report()
    reason = obstacle()
    if not reason:
        try:
            with file_system(scratch) as mounted:
                _self_test(mounted, report, seed, storage)
                _cut_often(mounted, report, seed, cuts, (keep, storage))
        except (OSError, subprocess.CalledProcessError) as error:
            reason = f"the file system cannot be made, or shut down: {error}"
    if reason:
        report.skipped["power cuts"] = reason
    return report


def _self_test(mounted: Mounted, report: Report, seed: int, storage: str) -> None:
    """Cut the power to a storage that does not flush, until a loss is detected."""
    careless = "conveyor_raft.testing.crash.lives:CarelessStorage"
    for number in range(_SELF_TEST_CUTS_MAX):
        _, judgement = _cut(mounted, seed + number, careless, storage)
        report.count("power cuts of the self-test", judgement.verdict.value)
        if judgement.verdict is not DiskVerdict.WHOLE:
            return


def _cut_often(
    mounted: Mounted, report: Report, seed: int, cuts: int, where: tuple[Path, str]
) -> None:
    keep, storage = where
    for number in range(cuts):
        case, judgement = _cut(mounted, seed + number, storage, storage)
        report.count("power cuts", judgement.verdict.value)
        if judgement.verdict is not DiskVerdict.WHOLE:
            report.fail(case, judgement, read_image(mounted.path / "run"), keep)


def _cut(mounted: Mounted, seed: int, lived: str, judged: str) -> tuple[Case, Judgement]:
    """Run one storage, cut the power, and check with the same or another storage."""
    root = mounted.path / "run"
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir()
    os.sync()
    steps = make_plan(seed, PLAN_LENGTH)
    seconds = random.Random(seed).uniform(0.05, _SECONDS_MAX)
    acknowledged = _live_and_cut(mounted, lived, root, steps, seconds)
    case = Case("crash", seed, PLAN_LENGTH, acknowledged, f"power cut after {seconds:.3f} s")
    between = states(states_of(steps), acknowledged)
    make = find_storage(judged)
    return case, asyncio.run(judge_crash(make, root / DATA, *between, deeper=True))


def _live_and_cut(
    mounted: Mounted, lived: str, root: Path, steps: list[Step], seconds: float
) -> int:
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            asyncio.run(live(find_storage(lived), root, steps, partial(tell, writing)))
        finally:
            os._exit(0)
    os.close(writing)
    time.sleep(seconds)
    mounted.shut_down()
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    with contextlib.closing(os.fdopen(reading, "rb", buffering=0)) as pipe:
        acknowledged = last_told(pipe.fileno())
    mounted.mount_again()
    return acknowledged


class Mounted:
    """A file system in an image file."""

    def __init__(self, image: Path, path: Path) -> None:
        self._image = image
        self.path = path

    def mount(self) -> None:
        """Mount the file system."""
        _run("mount", "-o", "loop", str(self._image), str(self.path))

    def shut_down(self) -> None:
        """Shut the file system down as a power cut would."""
        handle = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(handle, _FS_IOC_SHUTDOWN, _WITHOUT_WRITING)
        finally:
            os.close(handle)

    def mount_again(self) -> None:
        """Remount the file system as after a reboot.

        A process that has just started in its own mount namespace keeps the old mount alive.
        Mounting the same file then returns that mount, which is still shut down.

        Raises:
            OSError: The old mount stays alive for too long.
        """
        until = time.monotonic() + _HELD_SECONDS_MAX
        while True:
            self.unmount()
            self.mount()
            try:
                fsync_directory(self.path)
                return
            except OSError:
                if time.monotonic() > until:
                    raise
            time.sleep(0.1)

    def unmount(self) -> None:
        """Unmount the file system as soon as it is unused."""
        for _ in range(50):
            with contextlib.suppress(subprocess.CalledProcessError):
                _run("umount", str(self.path))
                return
            time.sleep(0.1)
        _run("umount", str(self.path))


@contextlib.contextmanager
def file_system(scratch: Path) -> Iterator[Mounted]:
    """Create and mount an empty file system in a directory."""
    image, path = scratch / "disk.img", scratch / "disk"
    path.mkdir()
    with image.open("wb") as file:
        file.truncate(_FILE_SYSTEM_BYTES)
    _run("mkfs.ext4", "-q", "-F", str(image))
    mounted = Mounted(image, path)
    mounted.mount()
    try:
        yield mounted
    finally:
        mounted.unmount()
        image.unlink()
        path.rmdir()


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True)
