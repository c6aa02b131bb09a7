"""Services that violate exactly-once delivery, to prove that the checks detect it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from conveyor_sdk.destinations.sqlite import database as sqlite
from conveyor_sidecar.core.source import cuts
from conveyor_sidecar.core.table import CutPlan
from harness.staged_files import StagedFiles

FLUSHED_COMMITS = 5
"""The commits that a careless service flushes. A wholly lost database would only stall."""


def _note_nothing() -> None:
    """Commit rows or state without their deduplication records."""
    sqlite.SqliteTransaction.record = lambda *_: None  # type: ignore[method-assign]
    sqlite.SqliteTransaction.keep = lambda *_: None  # type: ignore[method-assign]


def _flush_nothing() -> None:
    """Report commits before they are flushed to disk."""
    commit, numbers = sqlite.SqliteDatabase._commit, count(1)

    def careless(database: sqlite.SqliteDatabase, connection: Any) -> None:
        commit(database, connection)
        if next(numbers) == FLUSHED_COMMITS:
            connection.execute("PRAGMA synchronous = OFF")

    sqlite.SqliteDatabase._commit = careless  # type: ignore[method-assign,assignment]


def _show_prepared_rows() -> None:
    """Make rows visible from the prepare phase on. The final rows are still correct."""

    def shown(files: StagedFiles, token: str) -> Path:
        return files._folder / f"{token}.rows"

    prepare, abort = StagedFiles.prepare, StagedFiles.abort

    def prepared(files: StagedFiles, token: str, rows: Sequence[str]) -> None:
        whole = shown(files, token).with_suffix(".whole")
        whole.write_text("".join(f"{row}\n" for row in rows))
        whole.rename(shown(files, token))
        prepare(files, token, rows)

    def aborted(files: StagedFiles, token: str) -> None:
        shown(files, token).unlink(missing_ok=True)
        abort(files, token)

    StagedFiles.prepare = prepared  # type: ignore[method-assign,assignment]
    StagedFiles.abort = aborted  # type: ignore[method-assign,assignment]


def _forget_cuts() -> None:
    """Neither pass the stored cut plan to the source nor enforce it."""
    cuts.Cuts.binding = lambda *_: CutPlan()  # type: ignore[method-assign]
    cuts.Cuts.check = lambda *_: None  # type: ignore[method-assign]


FLAWS: dict[str, tuple[str, Callable[[], None]]] = {
    "forgetful-sink": ("sink", _note_nothing),
    "forgetful-transform": ("transform", _note_nothing),
    "careless-sink": ("sink", _flush_nothing),
    "careless-transform": ("transform", _flush_nothing),
    "hasty-target": ("sink", _show_prepared_rows),
    "forgetful-reader": ("reader", _forget_cuts),
}
"""For each flaw, the kind of service or sidecar that has it, and the function that installs it."""


def run_with(flaw: str, target: Callable[..., None], *arguments: Any) -> None:
    """Run a service that has a flaw."""
    FLAWS[flaw][1]()
    target(*arguments)
