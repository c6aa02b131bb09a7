"""A directory store shared by processes, some of which are killed."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.directory import DirectoryStore

_CREATE_ALL = """
import asyncio, sys
from conveyor_control.store.directory import DirectoryStore

async def main(directory, name):
    store = DirectoryStore(directory)
    body = name.encode() * 20_000
    while not await store.read("go"):
        await asyncio.sleep(0.001)
    print("begins", flush=True)
    for number in range(150):
        if await store.create(f"row/{number}", body):
            print(number, flush=True)
    sys.stdin.read()  # Stay alive until the test kills this process.

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
def test_each_object_has_one_writer_and_is_whole_though_one_is_killed(tmp_path: Path) -> None:
    names = "abcd"
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", _CREATE_ALL, tmp_path, name],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for name in names
    ]
    (tmp_path / "go").write_text("!")
    victim = processes[0].stdout
    assert victim is not None
    victim.readline()
    processes[0].kill()
    written = [process.communicate(timeout=60)[0].split() for process in processes]
    assert processes[0].returncode == -signal.SIGKILL
    claimed = [number for numbers in written[1:] for number in numbers[1:]]
    assert len(claimed) == len(set(claimed))
    for number in range(150):
        body = (tmp_path / "row" / str(number)).read_text()
        assert body == body[0] * 20_000
        if str(number) in claimed:
            assert str(number) in written[names.index(body[0])]


@pytest.mark.asyncio
async def test_an_abandoned_draft_is_no_object_and_goes_in_the_end(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    await store.create("a", b"")
    drafts = {name: tmp_path / ".drafts" / name for name in ("old", "new")}
    for draft in drafts.values():
        draft.write_bytes(b"half")
    os.utime(drafts["old"], (0, time.time() - 7_200))
    assert await store.list("") == ["a"]
    await store.delete(["a"])
    assert [name for name, draft in drafts.items() if draft.exists()] == ["new"]


@pytest.mark.asyncio
async def test_a_directory_that_cannot_be_used_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    store = DirectoryStore(tmp_path / "file")
    with pytest.raises(StoreUnavailable, match="file"):
        await store.create("a/b", b"")
    assert await DirectoryStore(tmp_path / "not there yet").list("") == []


@pytest.mark.asyncio
async def test_a_link_that_a_file_server_may_have_made_is_unknown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = Path.hardlink_to

    def link_and_fail(path: Path, target: Path) -> None:
        link(path, target)
        raise OSError(errno.ETIMEDOUT, "the answer was lost")

    monkeypatch.setattr(Path, "hardlink_to", link_and_fail)
    store = DirectoryStore(tmp_path)
    with pytest.raises(UnknownOutcome):
        await store.create("a", b"x")
    monkeypatch.undo()
    assert not await store.create("a", b"x")
    assert await store.read("a") == b"x"


@pytest.mark.asyncio
async def test_a_disk_that_hangs_is_not_waited_for(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    store = DirectoryStore(tmp_path, timeout=0.05)
    with pytest.raises(StoreUnavailable, match="did not respond"):
        await store.read("pipe")
    # This lets the blocked thread exit.
    writer = await asyncio.to_thread((tmp_path / "pipe").open, "wb")
    writer.close()


@pytest.mark.asyncio
async def test_a_symlink_is_no_object(tmp_path: Path) -> None:
    """The store does not follow a symbolic link to a file outside it."""
    (tmp_path / "key.pem").write_text("private")
    store = DirectoryStore(tmp_path / "store")
    assert await store.create("a/b", b"x")
    (tmp_path / "store" / "a" / "link").symlink_to(tmp_path / "key.pem")
    with pytest.raises(StoreUnavailable):
        await store.read("a/link")
