"""All gRPC channels and servers come from one module, copied into two standalone packages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

PACKAGES = Path(__file__).resolve().parents[2] / "packages"
COPIES = [
    PACKAGES / "conveyor-raft/src/conveyor_raft/transport/channels.py",
    PACKAGES / "conveyor-sdk/src/conveyor_sdk/process/channels.py",
]


def test_both_packages_have_the_same_file() -> None:
    """If this fails, copy the changed file over the other."""
    one, other = (path.read_text() for path in COPIES)
    assert one == other


@pytest.mark.parametrize("made", [r"secure_channel\(", r"grpc\.aio\.server\("])
def test_nobody_makes_one_by_hand(made: str) -> None:
    """A channel created elsewhere would use HTTP proxies, and a server would be slower per call."""
    sources = [path for path in PACKAGES.glob("*/src/**/*.py") if "_pb2" not in path.name]
    makers = [path for path in sources if re.search(made, path.read_text())]
    assert sorted(makers) == COPIES
