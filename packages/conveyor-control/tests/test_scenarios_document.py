"""The list of scenarios is complete, and refers only to tests that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from control_harness.simulator import scenario_names

TESTS = Path(__file__).parent
DOCUMENT = Path(__file__).parents[3] / "docs" / "internals" / "control-scenarios.md"
LETTERS = {
    "L": "Leadership",
    "K": "Key-values and members",
    "B": "Barriers",
    "D": "Decisions",
    "A": "Assignments",
    "C": "Catalog",
    "S": "Scans and TLS",
    "W": "Whole clusters",
}
GROUPS = [group.partition("\n") for group in DOCUMENT.read_text().split("\n## ")[1:]]
ROWS = [
    tuple(cell.strip() for cell in line.strip("|").split("|"))
    for _, _, text in GROUPS
    for line in text.splitlines()
    if re.match(r"\| \w", line) and not line.startswith("| ID | ")
]


def test_each_group_is_numbered_without_a_gap() -> None:
    """Each group's rows are numbered consecutively under their own heading."""
    assert [heading for heading, _, _ in GROUPS] == list(LETTERS.values())
    for letter, (_, _, text) in zip(LETTERS, GROUPS, strict=True):
        numbers = re.findall(r"^\| ([A-Z]\d+) \|", text, re.MULTILINE)
        assert numbers == [f"{letter}{number}" for number in range(1, len(numbers) + 1)]
        assert numbers


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_what_is_named_exists(row: tuple[str, ...]) -> None:
    """Every named test exists, and "every" marks exactly those that run on all backends."""
    _, scenario, shown, store = row
    assert scenario
    if shown.startswith("not at this level: "):
        assert not store
        return
    names = re.findall(r"`([^`]+)`", shown)
    assert shown == ", ".join(f"`{name}`" for name in names)
    simulated = [name.removeprefix("simulator: ") for name in names if name.startswith("sim")]
    assert set(simulated) <= set(scenario_names())
    tests = [_arguments(*name.split("::")) for name in names if "::" in name]
    assert len(tests) + len(simulated) == len(names) > 0
    every = any("store: FaultyStore" in arguments for arguments in tests)
    assert store in ({"every"} if every else {"memory", "directory", "none"})


def _arguments(path: str, test: str) -> str:
    found = re.search(rf"^(?:async )?def {test}\(([^)]*)\)", (TESTS / path).read_text(), re.M)
    assert found, f"no {test} in {path}"
    return found[1]


def test_every_row_names_only_rows_that_exist() -> None:
    ids = {row[0] for row in ROWS}
    pointed = {name for row in ROWS for name in re.findall(r"\b[A-Z]\d+\b", " ".join(row[1:]))}
    assert pointed <= ids


def test_every_scenario_of_the_simulator_is_listed() -> None:
    shown = " ".join(row[2] for row in ROWS)
    assert set(re.findall(r"`simulator: (\w+)`", shown)) == set(scenario_names())
