"""Which files the `files` source reads, and what it does when they change."""

import os
import re
import time
import uuid
from dataclasses import replace
from types import SimpleNamespace

import pytest

from conveyor_connectors.files import batches, contents, history, reading
from conveyor_connectors.files.patterns import Pattern, split_path
from conveyor_connectors.shared.journal.journal import Journal
from conveyor_sdk import Busy, Context
from conveyor_sdk.readers.csv import tables as csv_module

WATCH = {"watch": True, "interval": "1ms", "settle": "10s"}


def write(path, *values, end="\n"):
    path.write_text("\n".join(["n", *map(str, values)]) + end)
    os.utime(path, ns=(0, time.time_ns()))


def numbers(result):
    return list(map(int, result.column("n")))


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def stage(stage, request):
    if request.param == "sqlite":
        return stage
    return replace(stage, state=request.getfixturevalue("postgresql"), storage=uuid.uuid4().hex)


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(batches, "FULL_BYTES", 1)
    monkeypatch.setattr(csv_module, "BLOCK_BYTES", 16)
    monkeypatch.setattr(history, "PAGE_FILES", 2)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(time=time.time, now=0.0, calls=0)

    def monotonic():
        clock.calls += 1
        return clock.now + clock.calls * 1e-6

    clock.monotonic = monotonic
    monkeypatch.setattr(history, "time", clock)
    monkeypatch.setattr(reading, "time", clock)
    return clock


@pytest.mark.parametrize(
    ("path", "selected"),
    [
        ("in", "a.csv b.txt x/c.csv x/y/d.csv"),
        ("in/*", "a.csv b.txt"),
        ("in/*/*.csv", "x/c.csv"),
        ("in/**/*.csv", "a.csv x/c.csv x/y/d.csv"),
        ("in/[ab].*", "a.csv b.txt"),
        ("in/_*", "_SUCCESS"),
        ("in/*.tmp", "e.csv.tmp"),
    ],
)
def test_patterns(path, selected):
    names = "a.csv b.txt x/c.csv x/y/d.csv .f.csv _SUCCESS _conveyor/g.csv e.csv.tmp ~$h.csv"
    pattern = Pattern(split_path(path)[1])
    assert [name for name in names.split() if pattern.matches(name)] == selected.split()


def test_a_late_file_gets_the_next_offsets(load, inbox, small_batches):
    for n in range(1, 6):
        write(inbox / f"{n}.csv", n)
    first = load()
    write(inbox / "0.csv", 0)
    os.utime(inbox / "0.csv", (1, 1))
    again = load()
    assert numbers(again) == [1, 2, 3, 4, 5, 0]
    assert again.offsets[:5] == first.offsets
    assert first.backlogs[:5] == [4, 3, 2, 1, 0]


def test_a_file_may_be_removed_once_its_rows_are_committed(load, inbox):
    write(inbox / "a.csv", 1, 2, end="\n\n\n")
    write(inbox / "b.csv")
    (inbox / "DONE").touch()
    first = load()
    for path in inbox.iterdir():
        path.unlink()
    assert load(first.resume).rows == []
    assert "a.csv was removed before" in load(first.offsets[0] + 1, fails=True).busy


def test_a_file_that_changes_midway_stops_until_the_seek(load, inbox, small_batches):
    write(inbox / "a.csv", *range(100, 200))
    write(inbox / "b.csv", 7)

    def overwrite(result):
        if len(result.tables) == 1:
            write(inbox / "a.csv", *range(200, 300))

    first = load(each=overwrite, fails=True)
    assert "a.csv changed while it was being read" in first.busy
    assert numbers(first) == list(range(100, 100 + len(first.rows)))
    again = load(first.resume, fails=True)
    assert not again.rows
    (inbox / "a.csv").unlink()
    assert numbers(load(int(re.search(r"--to (\d+)", again.busy)[1]), seeks=1)) == [7]


@pytest.mark.parametrize(("changed", "expected"), [("reread", [3, 2]), ("ignore", [])])
def test_an_overwritten_file_waits_for_a_decision(load, inbox, changed, expected):
    write(inbox / "a.csv", 1, 2)
    resume = load().resume
    write(inbox / "a.csv", 1, 2)
    assert load(resume).rows == []
    write(inbox / "a.csv", 3, 2)
    assert "`changed: reread`" in load(resume, fails=True).busy
    assert numbers(load(resume, changed=changed)) == expected


def test_a_name_that_returns_is_new_only_with_other_content(load, inbox):
    write(inbox / "a.csv", 1)
    resume = load().resume
    for value, expected in ((1, []), (2, [2])):
        (inbox / "a.csv").unlink()
        load(resume)
        write(inbox / "a.csv", value)
        assert numbers(load(resume)) == expected


@pytest.mark.parametrize("checked_bytes", [1, 1000])
def test_appended_lines_are_read_once(load, inbox, monkeypatch, checked_bytes):
    monkeypatch.setattr(contents, "CHECKED_BYTES", checked_bytes)
    monkeypatch.setattr(contents, "_SAMPLE_BYTES", 1)
    write(inbox / "a.csv", 1, 2)
    write(inbox / "b.csv", 3)
    first = load()
    write(inbox / "a.csv", 1, 2, 4)
    assert load(first.resume, lineColumn="line").rows == [{"n": "4", "line": 4}]
    again = load()
    assert (numbers(again), again.offsets[:3]) == ([1, 2, 3, 4], first.offsets)


def test_a_line_that_was_read_incomplete_is_not_continued(load, inbox):
    write(inbox / "a.csv", 1, 2, end="")
    resume = load().resume
    write(inbox / "a.csv", 1, 25)
    assert "has changed" in load(resume, fails=True).busy


def test_a_slow_upload_is_read_when_it_has_settled(load, inbox, clock):
    path = inbox / "a.csv"
    write(path, 1)
    steps = [
        (9, lambda: write(path, 1, 2, end="")),
        (9, None),
        (30, None),  # Settled, but within a line.
        (1, lambda: write(path, 1, 25)),
        (9, None),
        (2, None),
    ]

    def each(result):
        if result.rows:
            return True
        seconds, change = steps.pop(0)
        clock.now += seconds
        return change and change()

    assert numbers(load(each=each, **WATCH)) == [1, 25]
    assert not steps


def test_a_seek_to_the_start_reads_the_present_files(load, inbox):
    write(inbox / "a.csv", 1)
    load()
    write(inbox / "a.csv", 2)
    assert "changed before" in load(fails=True).busy
    assert numbers(load(seeks=1)) == [2]


def test_a_position_beyond_the_journal_is_rejected(load):
    assert "Restore the journal" in load(50, fails=True).busy


def test_an_earlier_term_is_fenced(load):
    load(term=5)
    assert "later assignment" in load(term=4, fails=True).busy
    assert "later assignment" in load(term=4, seeks=1, fails=True).busy


@pytest.mark.asyncio
async def test_a_fenced_reader_cannot_write_and_old_entries_are_pruned(stage, monkeypatch):
    async with stage.resources:
        journal, ctx = Journal(stage, history.TABLES), Context("p", "s", 1, {}, "sidecar", 1)
        old, new = [await history.History.open(journal, ctx, 0) for _ in range(2)]
        file = history.Version("a", "1", 10, 0)
        entries = [history.Entry(n, n + 10, n + 10, 0, file) for n in (0, 10)]
        with pytest.raises(Busy, match="later assignment"):
            await old.record(entries, [])
        await new.record(entries, [])
        await history.prune(journal, 15)
        assert await new.unfinished(0) == entries
        monkeypatch.setattr(history, "KEPT_S", -1)
        await history.prune(journal, 15)
        assert await new.unfinished(0) == entries[1:]
        with pytest.raises(Busy, match="covers the offsets 10 to 20"):
            await history.History.open(journal, ctx, 5)


@pytest.mark.asyncio
async def test_a_listing_that_was_lost_with_the_connection_is_not_taken_as_empty(stage):
    async with stage.resources:
        journal, ctx = Journal(stage, history.TABLES), Context("p", "s", 1, {}, "sidecar", 1)
        known = await history.History.open(journal, ctx, 0)
        await known.add_listed([history.Listed("a", "1", 10)], 1.0)
        await journal._store.close()  # As after a failure of `prune`, which the reader never sees.
        for step in (lambda: known.candidates(""), lambda: known.finish_listing(1.0)):
            with pytest.raises(Busy, match="listed again"):
                await step()
        known = await history.History.open(journal, ctx, 0)
        await known.add_listed([history.Listed("a", "1", 10)], 2.0)
        assert len(await known.candidates("")) == 1


@pytest.mark.parametrize("target", ["", "a.csv"])
def test_a_link_out_of_the_policy_is_denied(load, inbox, tmp_path_factory, target):
    outside = tmp_path_factory.mktemp("outside")
    write(outside / "a.csv", 1)
    (inbox / "link.csv").symlink_to(outside / target)
    result = load(fails=True)
    assert "policy does not allow" in result.busy
    assert not result.rows


def test_odd_directory_entries(load, inbox):
    write(inbox / os.fsdecode(b"caf\xe9.csv"), 1)
    os.mkfifo(inbox / "pipe.csv")
    (inbox / "loop").symlink_to(inbox)
    (inbox / "dangling.csv").symlink_to(inbox / "gone")
    assert load(fileColumn="file").rows == [{"n": "1", "file": "caf\ufffd.csv"}]
    assert "not a regular file" in load(path=str(inbox / "pipe.csv"), seeks=1, fails=True).busy
    assert "No such file" in load(path=str(inbox / "typo/*"), seeks=2, fails=True).busy
