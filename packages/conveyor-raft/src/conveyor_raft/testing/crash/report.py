"""The results of a crash test run, including failures saved for replay."""

from __future__ import annotations

import json
import shutil
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from conveyor_raft.testing.crash.operations import Image, write_image
from conveyor_raft.testing.crash.verdict import Judgement

FAILURES_KEPT_MAX = 20
_CASE = "case.json"


@dataclass(frozen=True, slots=True)
class Case:
    """One tested disk, identified by its plan and its number of acknowledged steps.

    `kind` is "crash" for a crash image and "damage" for damaged files.
    """

    kind: str
    seed: int
    length: int
    acknowledged: int
    what: str


@dataclass(slots=True)
class Report:
    """Counts by part and verdict, failures, and what was skipped."""

    counts: Counter[str] = field(default_factory=Counter)
    failures: list[dict[str, Any]] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)

    def count(self, part: str, verdict: str, number: int = 1) -> None:
        """Count one verdict."""
        self.counts[f"{part}: {verdict}"] += number

    def fail(self, case: Case, judgement: Judgement, image: Image, keep: Path) -> None:
        """Record a failure and save its disk for replay."""
        folder = keep / f"{case.kind}-{case.seed}-{len(self.failures)}-{case.what[:40]}".replace(
            " ", "-"
        ).replace("/", "-")
        self.failures.append(
            {
                "case": case_fields(case),
                "verdict": judgement.verdict.value,
                "reason": judgement.reason,
                "replay": f"python -m conveyor_raft.testing.crash --replay {folder}",
            }
        )
        if len(self.failures) <= FAILURES_KEPT_MAX:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            write_image(image, folder / "disk")
            (folder / _CASE).write_text(json.dumps(case_fields(case)))

    def add(self, other: Report) -> None:
        """Merge the report of another process."""
        self.counts.update(other.counts)
        self.failures.extend(other.failures)
        self.skipped.update(other.skipped)

    def total(self, part: str, *verdicts: str) -> int:
        """Count the given verdicts in the parts whose names start with a prefix."""
        return sum(
            number
            for name, number in self.counts.items()
            if name.startswith(part) and (not verdicts or name.rpartition(": ")[2] in verdicts)
        )


def case_fields(case: Case) -> dict[str, Any]:
    """Return the case as plain values."""
    return {name: getattr(case, name) for name in Case.__dataclass_fields__}


def read_case(folder: Path) -> tuple[Case, Path]:
    """Return a saved case and the path of its disk."""
    return Case(**json.loads((folder / _CASE).read_text())), folder / "disk"
