"""A transform with a state that names no database."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from conveyor_sdk import DefinitionError, transform
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform
from conveyor_sdk.handlers.transactional.default_database import default_database
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import transform_pb2


def seen_so_far(word: str, state: State) -> int:
    counts = state.values()
    counts["all"] = counts.get("all", 0) + 1
    return counts["all"]


@pytest.mark.asyncio
@pytest.mark.parametrize("named", ["", "disk"])
async def test_the_next_process_finds_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call_of: Any, named: str
) -> None:
    """State persists in the working directory, or in the one that CONVEYOR_STATE names."""
    (tmp_path / named).mkdir(exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CONVEYOR_STATE", named)
    for offsets, counts in (([0, 1], [b"1", b"2"]), ([1, 2], [b"2", b"3"])):
        counted = transform(seen_so_far)
        assert isinstance(counted, DatabaseTransform)
        data = await counted.answer(TransformRequest.parse(call_of(offsets, 0)))
        counted.database.close()
        answer = transform_pb2.TransformResponse.FromString(data)
        assert [record.payload for record in answer.records] == counts
    assert (tmp_path / named / "seen-so-far.state.sqlite").exists()


def test_the_variable_names_a_folder_or_postgresql(tmp_path: Path) -> None:
    """Any other value of CONVEYOR_STATE is rejected without revealing its password."""
    found = default_database("count", {"CONVEYOR_STATE": " Postgres://me@127.0.0.1/shop\n"})
    assert isinstance(found, PostgresDatabase)
    for place in (str(tmp_path / "missing"), "mysql://me:secret@127.0.0.1/shop"):
        with pytest.raises(
            DefinitionError, match=r"is not a directory; set CONVEYOR_STATE"
        ) as refused:
            default_database("count", {"CONVEYOR_STATE": place})
        assert "secret" not in str(refused.value)


def test_a_test_has_a_temporary_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each `run_pipeline` starts with empty state and leaves the real state untouched."""
    monkeypatch.setenv("CONVEYOR_STATE", str(tmp_path))
    counted = transform(seen_so_far)
    assert run_pipeline(source_of(["a", "b"]), counted, crashes=0.5).written == [1, 2]
    assert run_pipeline(source_of(["c"]), counted).written == [1]
    assert not list(tmp_path.iterdir())


def test_a_value_may_be_called_state() -> None:
    """A handler's only parameter is the value, even if it is named `state`."""

    @transform
    def shout(state: str) -> str:
        return state.upper()

    assert run_pipeline(source_of(["ohio"]), shout).written == [b"OHIO"]
