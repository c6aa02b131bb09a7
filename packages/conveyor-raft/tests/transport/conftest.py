"""A fixture for passive nodes that record what a transport delivers."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from conveyor_raft.testing.conformance import Listener


@pytest.fixture
def listener() -> Callable[..., Listener]:
    return Listener
