"""The bugs planted into the delivery engine: all can be planted, and a few are hunted here."""

from pathlib import Path

import pytest
from planted_bugs import PlantedBug, hunt, patch, read_bugs, select

import conveyor_sidecar

TESTS = Path(__file__).parents[1]
BUGS = read_bugs(package=Path(conveyor_sidecar.__file__).parent)
# How many seeds each needs at most; the measured ones are a fraction of it.
QUICK = {
    "a frame is acknowledged on receipt": 20,
    "records are deduplicated by the highest offset": 30,
    "the read position is committed": 20,
    "a record is acknowledged before its dead letter is stored": 100,
}


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_every_patch_matches_exactly_once(bug: PlantedBug) -> None:
    """In the package as it is, and the tests that are to find it are there."""
    assert bug.new in patch(bug)
    for path in bug.tests:
        assert (TESTS / path).exists()


@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_the_simulator_finds_the_planted_bug(name: str) -> None:
    """`nox -s mutants -- dataplane` hunts all of them."""
    (bug,) = select(BUGS, [name])
    find = hunt(bug, seeds=QUICK[name], tests=TESTS)
    assert find is not None
    print(f"{name}: {find.seeds} seeds, {find.by}")
