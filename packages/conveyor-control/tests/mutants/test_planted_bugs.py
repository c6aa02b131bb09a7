"""Every control-plane mutant applies, and a few are checked to be caught."""

from pathlib import Path

import pytest
from planted_bugs import PlantedBug, hunt, patch, read_bugs, select

import conveyor_control

TESTS = Path(__file__).parents[1]
BUGS = read_bugs(package=Path(conveyor_control.__file__).parent)
QUICK = {"a slow writer assumes that it succeeded": 40}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_every_patch_matches_exactly_once(bug: PlantedBug) -> None:
    """Every mutant applies to the current source, and the tests that it names exist."""
    assert bug.new in patch(bug)
    for path in bug.tests:
        assert (TESTS / path).exists()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_the_simulator_finds_the_planted_bug(name: str) -> None:
    """The simulator catches a sample mutant; `nox -s mutants -- control` runs all of them."""
    (bug,) = select(BUGS, [name])
    find = hunt(bug, seeds=QUICK[name], tests=TESTS)
    assert find is not None
    print(f"{name}: {find.seeds} seeds, {find.by}")
