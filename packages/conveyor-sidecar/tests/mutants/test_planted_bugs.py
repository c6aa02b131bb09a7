"""Every mutant of the delivery engine applies, and a few are checked to be caught."""

from pathlib import Path

import pytest
from planted_bugs import PlantedBug, hunt, patch, read_bugs, select

import conveyor_sidecar

TESTS = Path(__file__).parents[1]
BUGS = read_bugs(package=Path(conveyor_sidecar.__file__).parent)
# The maximum number of seeds for each mutant; the measured numbers are much lower.
QUICK = {
    "a frame is acknowledged on receipt": 20,
    "records are deduplicated by the highest offset": 30,
    "the read position is committed": 20,
    "a record is acknowledged before its dead letter is stored": 100,
}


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
    """The simulator catches sample mutants; `nox -s mutants -- dataplane` runs all of them."""
    (bug,) = select(BUGS, [name])
    find = hunt(bug, seeds=QUICK[name], tests=TESTS)
    assert find is not None
    print(f"{name}: {find.seeds} seeds, {find.by}")
