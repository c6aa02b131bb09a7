"""A two-phase destination that prepares lines in a file and commits by renaming it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

STEPS = ("begun", "prepared", "decided", "committed", "listed", "aborted")


class StagedFiles:
    """See `TwoPhaseTarget`.

    Args:
        folder: Holds one file per token.
        reach: Called at each of `STEPS`, to inject faults.
    """

    def __init__(self, folder: Path, reach: Callable[[str], object] = lambda step: None) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self.reach = reach

    def prepare(self, token: str, rows: Sequence[str]) -> None:
        with (self._folder / f"{token}.prepared").open("w") as file:
            self.reach("begun")
            file.writelines(f"{row}\n" for row in rows)
        self.reach("prepared")

    def commit(self, token: str) -> None:
        self.reach("decided")
        with suppress(FileNotFoundError):
            (self._folder / f"{token}.prepared").rename(self._folder / f"{token}.rows")
        self.reach("committed")

    def abort(self, token: str) -> None:
        (self._folder / f"{token}.prepared").unlink(missing_ok=True)
        self.reach("aborted")

    def prepared(self) -> list[str]:
        tokens = [file.stem for file in self._folder.glob("*.prepared")]
        self.reach("listed")
        return tokens

    def rows(self) -> list[str]:
        """Return what a reader sees."""
        return [row for file in self._folder.glob("*.rows") for row in file.read_text().split()]
