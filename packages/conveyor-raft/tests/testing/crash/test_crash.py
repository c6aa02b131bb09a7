"""The crash harness records all I/O, builds possible disk images and detects losses."""

from __future__ import annotations

import asyncio
import json
import os
import random
import re
import shutil
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path

import pytest

from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.testing.crash import __main__ as command
from conveyor_raft.testing.crash import power_cuts
from conveyor_raft.testing.crash.damage import DamageRun
from conveyor_raft.testing.crash.faults import FaultRun
from conveyor_raft.testing.crash.images import ImageRun, replayed
from conveyor_raft.testing.crash.kills import in_child
from conveyor_raft.testing.crash.lives import DATA, record, states_of
from conveyor_raft.testing.crash.operations import (
    Create,
    Cut,
    Disk,
    Flush,
    FlushDirectory,
    MakeDirectory,
    Mark,
    Remove,
    Rename,
    WriteBytes,
    read_image,
    write_image,
)
from conveyor_raft.testing.crash.plan import NODE, make_plan, state_of
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import DiskVerdict, Judgement, judge_crash, judge_damage

OURS = "conveyor_raft.storage.sqlite:SQLiteLogStorage"
CARELESS = "conveyor_raft.testing.crash.lives:CarelessStorage"


def outcomes(disk: Disk, tries: int = 200) -> set[str]:
    """Return the possible contents of the file `a` after a crash."""
    chance = random.Random(1)
    found = set()
    for _ in range(tries):
        content = disk.crash(chance).get("a", b"gone")
        found.add("gone" if content == b"gone" else repr(content))
    return found


def test_only_what_was_flushed_is_certain() -> None:
    """Content is durable after a file flush, and a name after a directory flush."""
    disk = Disk()
    disk.apply(Create("a"))
    disk.apply(WriteBytes("a", 0, b"new"))
    assert outcomes(disk) == {"gone", repr(b""), repr(b"new")}
    disk.apply(Flush("a"))
    assert outcomes(disk) == {"gone", repr(b"new")}
    disk.apply(FlushDirectory(""))
    assert outcomes(disk) == {repr(b"new")}


def test_sectors_are_kept_one_by_one() -> None:
    """Any subset of a write's sectors may survive, and missing ones read as zeros."""
    disk = Disk()
    disk.apply(Create("a"))
    disk.apply(FlushDirectory(""))
    disk.apply(WriteBytes("a", 0, b"x" * 512 + b"y" * 512))
    x, y, nothing = b"x" * 512, b"y" * 512, bytes(512)
    assert outcomes(disk) == {repr(one) for one in (b"", x, x + y, nothing + y)}
    disk.apply(Flush("a"))
    disk.apply(Cut("a", 512))
    assert outcomes(disk) == {repr(x + y), repr(x)}


def test_names_change_in_one_step() -> None:
    """A renamed file has its old name or its new one, with all of its flushed content."""
    disk = Disk({"b": b"content"})
    disk.apply(Rename("b", "a"))
    assert outcomes(disk) == {"gone", repr(b"content")}
    assert all(len(disk.crash(random.Random(seed))) == 1 for seed in range(50))
    disk.apply(FlushDirectory(""))
    disk.apply(Remove("a"))
    disk.apply(MakeDirectory("a"))
    assert disk.now() == {"a": None}


@pytest.mark.asyncio
@pytest.mark.parametrize("seed", range(3))
async def test_everything_is_recorded(tmp_path: Path, seed: int) -> None:
    """Replaying the recorded operations reproduces the real files exactly."""
    recorder = await record(SQLiteLogStorage, tmp_path / "life", make_plan(seed, 40))
    disk, acknowledged = replayed(recorder.operations)
    assert disk.now() == read_image(tmp_path / "life")
    assert acknowledged == 40
    assert Mark(40) in recorder.operations


@pytest.mark.long
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_the_system_sees_what_is_recorded(tmp_path: Path) -> None:
    """The recorded flushes, including SQLite's, match those that strace sees."""
    life, trace = tmp_path / "life", tmp_path / "trace"
    script = (
        "import asyncio, collections, json, pathlib\n"
        "from conveyor_raft.storage.sqlite import SQLiteLogStorage\n"
        "from conveyor_raft.testing.crash.lives import record\n"
        "from conveyor_raft.testing.crash.plan import make_plan\n"
        f"recorder = asyncio.run(record(SQLiteLogStorage, pathlib.Path({str(life)!r}),"
        " make_plan(4, 30)))\n"
        "flushes = [one for one in recorder.operations if type(one).__name__.startswith('Flush')]\n"
        "print(json.dumps(collections.Counter(one.path for one in flushes)))\n"
    )
    calls = ("strace", "-f", "-y", "-e", "trace=fsync,fdatasync", "-o", str(trace))
    done = subprocess.run(
        [*calls, sys.executable, "-c", script], check=False, capture_output=True, text=True
    )
    if done.returncode:
        pytest.skip(f"strace does not work here: {done.stderr[-300:]}")
    flush = rf"(?:fsync|fdatasync)\(\d+<{re.escape(str(life))}/?([^>]*)>"
    asked = re.findall(flush, trace.read_text())
    assert Counter(asked) == json.loads(done.stdout)


@pytest.mark.asyncio
async def test_a_life_ends_in_the_state_that_was_planned(tmp_path: Path) -> None:
    """Running a plan ends in the state that the plan predicts."""
    steps = make_plan(7, 60)
    await record(SQLiteLogStorage, tmp_path / "life", steps)
    storage = SQLiteLogStorage(tmp_path / "life" / DATA)
    found = state_of(await storage.open(NODE))
    await storage.close()
    assert found.hard_state == steps[-1].state.hard_state
    assert found.entries.items() >= steps[-1].state.entries.items()
    assert found.snapshot == steps[-1].state.snapshot


@pytest.mark.long
@pytest.mark.asyncio
async def test_our_storage_loses_nothing(tmp_path: Path) -> None:
    """A small sample of crash images, damage and I/O faults shows no loss."""
    where = (3, tmp_path, tmp_path / "kept", OURS)
    report = await ImageRun(*where).run("images", 16)
    report.add(await DamageRun(*where).run(24))
    report.add(await FaultRun(*where).run(2))
    assert report.failures == []
    assert report.total("images", "whole") >= 16
    assert report.total("flip", "suspect") > 0
    assert report.total("error", "whole") >= 2
    assert report.total("no space", "whole") >= 2


@pytest.mark.long
def test_a_storage_that_does_not_flush_is_found_out(tmp_path: Path) -> None:
    """With `synchronous=NORMAL`, the harness finds losses and keeps them for replay."""
    run = ImageRun(1, tmp_path, tmp_path / "kept", OURS)
    report = asyncio.run(run.run("images", 20, CARELESS))
    assert report.total("images", "lost", "false alarm") > 0
    folder = next((tmp_path / "kept").iterdir())
    assert command.main(["--replay", str(folder)]) == 1


@pytest.mark.asyncio
async def test_a_lost_entry_and_a_forged_one_are_losses(tmp_path: Path) -> None:
    """The harness distinguishes whole, lost, suspect, false-alarm and refused states."""
    steps = make_plan(5, 12)
    await record(SQLiteLogStorage, tmp_path / "life", steps)
    known = states_of(steps)
    directory = tmp_path / "life" / DATA
    good = await judge_crash(SQLiteLogStorage, directory, known[-1], known[-1], deeper=False)
    assert good.verdict is DiskVerdict.WHOLE
    lost = await judge_crash(SQLiteLogStorage, directory, known[1], known[2], deeper=False)
    assert lost.verdict is DiskVerdict.LOST
    assert (await judge_damage(SQLiteLogStorage, directory, known[:2])).verdict is DiskVerdict.LOST
    (directory / "raft.db").unlink()
    found = await judge_damage(SQLiteLogStorage, directory, known)
    assert found.verdict is DiskVerdict.SUSPECT
    after = await judge_crash(SQLiteLogStorage, directory, known[-1], known[-1], deeper=False)
    assert after.verdict is DiskVerdict.FALSE_ALARM
    for name in ("hard.0", "hard.1"):
        (directory / name).unlink()
    assert (await judge_damage(SQLiteLogStorage, directory, known)).verdict is DiskVerdict.REFUSED


def test_a_child_tells_how_far_it_came() -> None:
    """A child process reports its last step even if it exits abruptly."""

    def work(tell: object) -> None:
        assert callable(tell)
        tell(1)
        tell(2)
        raise SystemExit

    assert in_child(work) == 2
    assert in_child(lambda tell: None) == 0


def test_a_run_tells_what_it_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The report includes a self-test that found nothing and skipped parts, also as JSON."""

    def perform(_: object) -> Report:
        report = Report()
        report.count("images", "whole", 3)
        report.count("self-test", "whole")
        report.skipped["power cuts"] = "no loop device"
        return report

    monkeypatch.setattr(command, "run", perform)
    file = tmp_path / "report.json"
    assert command.main(["--json", str(file)]) == 1
    said = capsys.readouterr().out
    assert "VOID the self-test" in said
    assert "SKIPPED power cuts: no loop device" in said
    assert json.loads(file.read_text())["counts"] == {"images: whole": 3, "self-test: whole": 1}


def test_failures_are_kept_for_a_replay(tmp_path: Path) -> None:
    """A failure is saved with its disk image and a replay command."""
    report = Report()
    case = Case("damage", 5, 12, 12, "flip raft.db 3")
    report.fail(case, Judgement(DiskVerdict.LOST, "gone"), {"data": None, "data/x": b"1"}, tmp_path)
    (folder,) = tmp_path.iterdir()
    assert (folder / "disk" / "data" / "x").read_bytes() == b"1"
    assert str(folder) in report.failures[0]["replay"]


def test_why_there_are_no_power_cuts_is_said(monkeypatch: pytest.MonkeyPatch) -> None:
    """The harness reports that power cuts need root and the file system tools."""
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert "root" in power_cuts.obstacle()
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", lambda name: None)
    assert "mkfs.ext4" in power_cuts.obstacle()


def test_an_image_goes_to_a_disk_and_back(tmp_path: Path) -> None:
    """An image with directories and empty files round-trips through a real disk."""
    image = {"a": None, "a/b": b"", "c": b"content"}
    write_image(image, tmp_path / "image")
    assert read_image(tmp_path / "image") == image
    assert Disk(image).crash(random.Random(3)) == image


@pytest.mark.skipif(bool(power_cuts.obstacle()), reason=power_cuts.obstacle() or "possible")
def test_a_mount_that_another_program_holds_is_waited_for(tmp_path: Path) -> None:
    """Remounting waits for other holders, or the file system would stay shut down."""
    try:
        with power_cuts.file_system(tmp_path) as mounted:
            (mounted.path / "file").write_text("kept")
            os.sync()
            holder = subprocess.Popen(
                ["unshare", "--mount", "sh", "-c", "echo held; read line"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
            assert holder.stdin is not None
            assert holder.stdout is not None
            try:
                holder.stdout.readline()
                mounted.shut_down()
                threading.Timer(0.3, holder.stdin.close).start()
                mounted.mount_again()
                assert (mounted.path / "file").read_text() == "kept"
            finally:
                holder.kill()
                holder.wait()
                holder.stdout.close()
    except subprocess.CalledProcessError as error:
        pytest.skip(f"no file system can be mounted here: {error}")
