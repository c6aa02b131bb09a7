"""Every mutant of the exactly-once code applies, and the simulator finds one of them."""

from pathlib import Path

import pytest
from planted_bugs import PlantedBug, hunt, patch, read_bugs, select

import conveyor_sdk

TESTS = Path(__file__).parents[1]
BUGS = read_bugs(package=Path(conveyor_sdk.__file__).parent)


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_every_patch_matches_exactly_once(bug: PlantedBug) -> None:
    """Each patch applies to the current source, and the tests that it names exist."""
    assert bug.new in patch(bug)
    for place in bug.tests:
        path, _, name = place.partition("::")
        assert f"def {name.partition('[')[0]}(" in (TESTS / path).read_text()


@pytest.mark.long
@pytest.mark.slow
def test_the_simulator_finds_a_planted_bug() -> None:
    """The simulator detects one mutant; `nox -s mutants -- sdk` runs all of them."""
    (bug,) = select(BUGS, ["outputs are not stored"])
    assert hunt(bug, seeds=10, tests=TESTS) is not None
