"""The paths in ARCHITECTURE.md exist, and it lists every router and sidecar directory."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "ARCHITECTURE.md").read_text()
SIDECAR = ROOT / "packages" / "conveyor-sidecar" / "src" / "conveyor_sidecar"
PLACES = [ROOT, SIDECAR, *ROOT.glob("packages/*/src")]
RELATIVE = {"core/", "model/", "src/", "tests/", "harness/"}
"""Directories that occur in several packages."""


def test_every_path_leads_somewhere() -> None:
    """Paths are relative to the root, to a package's `src`, or to the sidecar's package."""
    paths = set(re.findall(r"`([a-z_][\w/-]*(?:/|\.py))`", PAGE)) - RELATIVE
    assert [path for path in sorted(paths) if not any((at / path).exists() for at in PLACES)] == []
    assert len(paths) > 30


@pytest.mark.parametrize("process", ["conveyor_router", "conveyor_sidecar"])
def test_every_folder_of_a_process_is_shown(process: str) -> None:
    (package,) = ROOT.glob(f"packages/*/src/{process}")
    tree = PAGE.partition(f"```\n{process}/\n")[2].partition("```")[0]
    shown, above = set(), ""
    for indent, folder in re.findall(r"^( +)(\w+)/ +\S", tree, re.MULTILINE):
        above = above if len(indent) > 2 else folder
        shown.add(folder if len(indent) == 2 else f"{above}/{folder}")
    there = {str(path.parent.relative_to(package)) for path in package.rglob("__init__.py")}
    assert shown == there - {"."}
