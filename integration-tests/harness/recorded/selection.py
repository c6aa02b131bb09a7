"""Selects the recordings for the tests of released data."""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import Any

import pytest
from compatibility.release import RELEASED

from harness.recorded.places import SUFFIX

NEWEST = "147b7a07"
"""The release whose clusters are started in every test run."""
_SERVERS = ("postgres", "mysql", "redis", "nats", "kafka")


def directories(pattern: str, *, starts_cluster: bool = False) -> list[Any]:
    """Return a test parameter for each release that has a directory.

    If the test starts a cluster, it is `long` for all releases but the newest.
    """
    found = []
    for path in sorted(RELEASED.glob(f"*/{pattern}")):
        release = path.relative_to(RELEASED).parts[0]
        marks = [pytest.mark.long] if starts_cluster and release != NEWEST else []
        found.append(pytest.param(path, id=release, marks=marks))
    return found


def scenarios(group: str, names: Collection[str]) -> pytest.MarkDecorator:
    """Run a test for each recording of each scenario, with `name` and the fixture `place`."""
    found = []
    for name in names:
        if name == "capture-mysql" and os.environ.get("TEST_MYSQL_VERSION"):
            continue  # The recorded positions have the GTIDs of MariaDB.
        files = sorted(RELEASED.glob(f"*/stored/{group}/{name}{SUFFIX}"))
        assert files, f"no release has recorded {group}/{name}"
        marks = [pytest.mark.servers] if any(one in name for one in _SERVERS) else []
        found += [
            pytest.param(name, file, id=f"{name}-{file.parents[2].name}", marks=marks)
            for file in files
        ]
    return pytest.mark.parametrize(("name", "place"), found, indirect=["place"])
