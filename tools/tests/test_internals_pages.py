"""The links and test names in `docs/internals` are valid.

The tables of mutants must match the patches, so a new mutant has to be run before it is added.
"""

from __future__ import annotations

import re
from pathlib import Path
from types import ModuleType

import pytest
from harness.crash.matrix import CASES
from planted_bugs import read_bugs

import conveyor_raft
import conveyor_sdk
import conveyor_sidecar

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted(ROOT.glob("docs/internals/*.md"))
INTRODUCTIONS = ("raft.md", "data-plane.md")
HUNTED = (conveyor_raft, conveyor_sidecar, conveyor_sdk)


def places(page: Path) -> dict[str, str]:
    """Return the targets of a page's reference-style links."""
    return dict(re.findall(r"^\[([^\]]+)\]: (\S+)$", page.read_text(), re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_link_leads_somewhere(page: Path) -> None:
    links = {*re.findall(r"\]\(([^)#]+)\)", page.read_text()), *places(page).values()}
    assert [link for link in sorted(links) if not (page.parent / link).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_test_that_is_named_exists(page: Path) -> None:
    """A test named in a link exists in the linked file."""
    for name, place in places(page).items():
        if name.startswith("`test_"):
            assert f"def {name.strip('`')}(" in (page.parent / place).read_text()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_test_that_is_named_with_its_path_exists(page: Path) -> None:
    """Each `path/to/test_file.py::test_name` resolves from the repository root."""
    for place, name in re.findall(
        r"`((?:packages|integration-tests)/[^`]+)::(\w+)`", page.read_text()
    ):
        assert f"def {name}(" in (ROOT / place).read_text(), f"{place} has no {name}"


@pytest.mark.parametrize("page", [ROOT / "docs/internals" / name for name in INTRODUCTIONS])
def test_every_name_in_brackets_has_a_place(page: Path) -> None:
    """A link without its definition would be shown with its brackets."""
    prose = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    assert set(re.findall(r"\[([^\]]+)\](?!\()", prose)) == set(places(page))


def test_every_security_scenario_has_a_test() -> None:
    text = (ROOT / "docs/internals/security-scenarios.md").read_text()
    numbers = re.findall(r"^\| S(\d+) \|.*::test_", text, re.MULTILINE)
    assert set(map(int, numbers)) == set(range(1, 26))


def test_every_case_of_the_crash_matrix_that_is_named_exists() -> None:
    text = (ROOT / "docs/internals/data-plane.md").read_text()
    named = re.findall(r"\w+-(?:before|after)-[\w-]+", text)
    assert set(named) <= {case.name for case in CASES}
    assert named


@pytest.mark.parametrize("package", HUNTED, ids=lambda package: package.__name__)
def test_every_planted_bug_is_in_the_table_and_found(package: ModuleType) -> None:
    """Each mutant is listed with the seed count or the test that detected it."""
    heading = f"\n## Mutants of {package.__name__.replace('_', '-')}\n"
    page = (ROOT / "docs/internals/evidence.md").read_text()
    table = page.partition(heading)[2].partition("\n## ")[0]
    rows = re.findall(r"^\| ([^|]+) \| (\d+ seeds?|a test) \|", table, re.MULTILINE)
    bugs = read_bugs(package=Path(str(package.__file__)).parent)
    assert [bug for bug, _ in rows] == [bug.name for bug in bugs]
    assert f"{len(rows)} mutants" in table
    assert "**" not in table
