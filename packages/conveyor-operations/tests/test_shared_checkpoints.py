"""Incremental checkpoints, and the pruning of their shared data."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from conveyor_operations.checkpoints import runs
from conveyor_operations.checkpoints.file import SavedPosition
from conveyor_operations.checkpoints.locations import checkpoint_store, listed, read
from conveyor_operations.checkpoints.runs import Line, Run, RunFile, merge, merged, runs_to_merge
from conveyor_operations.checkpoints.shared import CheckpointStore, SharedHeader, SharedStage
from conveyor_operations.errors import (
    MissingError,
    OperationError,
    RejectedError,
)
from conveyor_sdk.wire.state_pb2 import StateEntry

PIPELINE = "default/shop"


def run_file(path: Path, lines: Sequence[Line]) -> RunFile:
    """Write a run. A line without a value is a tombstone."""
    with RunFile(path) as file:
        file.add(
            StateEntry(name=name, key=key, start=start, until=rest[0], value=rest[1])
            if rest
            else StateEntry(name=name, key=key, start=start, gone=True)
            for name, key, start, *rest in lines
        )
    return file


def entry(key: str, value: str = "1") -> Line:
    """Return the line of an entry."""
    return ["values", f'"{key}"', 0, 7, value]


def gone(key: str) -> Line:
    """Return the line of a tombstone."""
    return entry(key)[:3]


async def write(shelf: CheckpointStore, second: int, made_of: Sequence[Run]) -> str:
    """Write a checkpoint of one stage; return its name."""
    header = SharedHeader(
        pipeline=PIPELINE,
        taken_ms=1_766_333_000_000 + 1_000 * second,
        document={"spec": {}},
        positions=[SavedPosition(stage="orders", partition="a")],
        stages=[SharedStage(stage="count", service="count", changed=1, runs=made_of)],
        new_bytes=10,
    )
    return (await shelf.add(header)).name


def test_runs_come_to_what_the_last_of_them_has(tmp_path: Path) -> None:
    """Deleted entries are omitted, but tombstones are kept unless the whole state is merged."""
    files = [
        run_file(tmp_path / f"{number}", lines).path
        for number, lines in enumerate(
            [
                [entry("a"), entry("b"), entry("ü"), entry("d")],
                [entry("b", "2"), gone("ü"), entry("e")],
                [gone("b"), entry("ü", "3")],
            ]
        )
    ]
    whole = [entry("a"), entry("d"), entry("e"), entry("ü", "3")]
    assert sorted(merged(files)) == whole
    changes = merge(files[1:], tmp_path / "changes", is_whole=False)
    assert sorted(merged([changes.path], is_whole=False)) == [
        gone("b"),
        entry("e"),
        entry("ü", "3"),
    ]
    assert changes.entries == 3
    assert sorted(merged([files[0], changes.path])) == whole


def test_little_is_written_twice() -> None:
    """A hundred checkpoints that each change 1% of the state write less than 10% more each."""
    sizes, written = [100.0], 0.0
    for _ in range(100):
        sizes.append(1)
        count = runs_to_merge([round(one) for one in sizes])
        sizes[-count:] = [sum(sizes[-count:])]
        sizes[0] = min(sizes[0], 100)
        written += sizes[-1]
        assert len(sizes) < 8
    assert written < 1_000


@pytest.mark.parametrize("is_bucket", [False, True])
def test_what_no_checkpoint_names_goes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_bucket: bool
) -> None:
    """Runs are kept while another checkpoint is being taken, because it may need them."""
    monkeypatch.setattr(runs, "PART_BYTES", 50)
    place = (tmp_path / "bucket").as_uri() if is_bucket else str(tmp_path / "folder")
    shelf = checkpoint_store(place, PIPELINE)

    async def some() -> list[str]:
        saved = [
            await shelf.runs.save(run_file(tmp_path / key, [entry(key, "long" * 9)]))
            for key in "abc"
        ]
        assert len(saved[0].parts) > 1
        names = [await write(shelf, second, saved[second : second + 2]) for second in range(3)]
        async with shelf.writing():
            await shelf.keep(2)
            assert len(await shelf.runs.parts()) == 3
        await shelf.keep(2)
        assert {*await shelf.runs.parts()} == {saved[1].name, saved[2].name}
        return names

    names = asyncio.run(some())
    assert [one.name for one in listed(place)] == [names[2], names[1]]
    assert [(one.new_bytes, one.pipeline) for one in listed(place)] == [(10, PIPELINE)] * 2
    with read(names[1], states=True) as found:
        assert [one.key for one in found.of_stage("count")] == ['"c"', '"b"']
    with pytest.raises(OperationError) as failed, read(names[0]):
        pass
    assert isinstance(failed.value, MissingError)


def test_a_damaged_part_is_named(tmp_path: Path) -> None:
    """The error comes before anything is restored, and the header is still readable."""
    shelf = checkpoint_store(str(tmp_path), PIPELINE)

    async def one() -> str:
        run = await shelf.runs.save(run_file(tmp_path / "a", [entry("a")]))
        return await write(shelf, 0, [run])

    name = asyncio.run(one())
    (part,) = (tmp_path / PIPELINE / "segments").iterdir()
    part.write_bytes(b"?")
    with read(name) as found:
        assert found.header.pipeline == PIPELINE
    with pytest.raises(OperationError, match=f"{part.name} is damaged"), read(name, states=True):
        pass
    assert [one.name for one in asyncio.run(shelf.newest(9))] == [name]
    part.unlink()
    assert not asyncio.run(shelf.newest(9)), "the next one shares nothing with it"
    with pytest.raises(OperationError, match=f"{part.name} is missing"), read(name, states=True):
        pass


@pytest.mark.parametrize("run", ["{here}/precious", "../precious", "a/b", "a\0", "a" * 4_096])
def test_what_a_checkpoint_names_never_leads_out(tmp_path: Path, run: str) -> None:
    """Write access to a bucket must not allow writing files on the machine that restores."""
    precious = tmp_path / "precious"
    precious.write_text("mine")
    forged = Run.model_construct(name=run.format(here=tmp_path), entries=0, size=0, parts=[])
    for place in (str(tmp_path / "folder"), (tmp_path / "bucket").as_uri()):
        name = asyncio.run(write(checkpoint_store(place, PIPELINE), 0, [forged]))
        with (
            pytest.raises(OperationError, match=r"runs\.0\.name") as failed,
            read(name, states=True),
        ):
            pass
        assert isinstance(failed.value, RejectedError)
    assert precious.read_text() == "mine"


@pytest.mark.parametrize(
    "key", ["../outside/{key}", "{here}/outside/{key}", "a/../../outside/{key}", "a\0", "a" * 4_096]
)
def test_the_name_of_a_checkpoint_never_leads_out_of_its_bucket(tmp_path: Path, key: str) -> None:
    """The name is rejected even though a checkpoint exists at the path that it points to."""
    outside = asyncio.run(write(checkpoint_store((tmp_path / "outside").as_uri(), PIPELINE), 0, []))
    (tmp_path / "bucket" / "a").mkdir(parents=True)
    key = key.format(here=tmp_path, key=outside.partition("#")[2])
    with pytest.raises(OperationError) as failed, read(f"{(tmp_path / 'bucket').as_uri()}#{key}"):
        pass
    assert isinstance(failed.value, MissingError)
