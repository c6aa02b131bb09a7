"""Options and markers of the integration tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

WITHOUT_PROCESSES = {
    "test_crash_account.py",
    "test_large_restore.py",
    "test_planning_grows_in_step.py",
}
"""Files that are not marked `processes` as a whole."""


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests of this directory as using real processes."""
    if item.path.name not in WITHOUT_PROCESSES:
        item.add_marker(pytest.mark.processes)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--outage-seconds`."""
    parser.addoption(
        "--outage-seconds",
        type=float,
        default=10.0,
        help="how long records flow without any router (90 for the long form)",
    )


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether to regenerate transcripts and screenshots."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture
def outage_seconds(request: pytest.FixtureRequest) -> float:
    """How long all routers are unavailable."""
    return float(request.config.getoption("--outage-seconds"))


@pytest.fixture
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[object]:
    """A copy of what a release's connector has stored; see `harness/recorded/selection.py`."""
    from harness.recorded.places import reopened

    with reopened(request.param, tmp_path, request.getfixturevalue) as opened:
        yield opened
