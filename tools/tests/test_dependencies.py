"""Declared dependencies match the imports and the layers in ARCHITECTURE.md."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

# A package may import only packages in earlier layers.
LAYERS = [
    {"conveyor-raft", "conveyor-sdk"},
    {"conveyor-registry", "conveyor-control", "conveyor-sql"},
    {"conveyor-grpc", "conveyor-config"},
    {"conveyor-operations", "conveyor-connectors"},
    {"conveyor-router", "conveyor-sidecar", "conveyor-cli", "conveyor-kubernetes"},
]
PACKAGES = sorted(path.parent.name for path in ROOT.glob("packages/*/pyproject.toml"))
# The only upward import. It is loaded on first use, and the SDK's extra `sql` provides it.
SQL_NAMES = ROOT / "packages/conveyor-sdk/src/conveyor_sdk/tables/queries.py"


def layer(package: str) -> int:
    return next(level for level, names in enumerate(LAYERS) if package in names)


def declared(package: str) -> set[str]:
    """Return the Conveyor distributions that `package` declares as dependencies."""
    project = tomllib.loads((ROOT / "packages" / package / "pyproject.toml").read_text())["project"]
    names = (re.split(r"[\[<>=!~; ]", text)[0] for text in project["dependencies"])
    return {name for name in names if name.startswith("conveyor-")}


def imported(package: str) -> set[str]:
    """Return the Conveyor distributions that the sources of `package` import."""
    found: set[str] = set()
    for path in set((ROOT / "packages" / package / "src").rglob("*.py")) - {SQL_NAMES}:
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom) and node.module and not node.level:
                found.add(node.module.split(".")[0])
            elif isinstance(node, ast.Import):
                found.update(alias.name.split(".")[0] for alias in node.names)
    own = package.replace("-", "_")
    return {
        name.replace("_", "-") for name in found if name.startswith("conveyor_") and name != own
    }


def test_every_package_has_a_layer() -> None:
    """A new distribution must be placed before it can be imported."""
    assert set(PACKAGES) == set().union(*LAYERS)


@pytest.mark.parametrize("package", PACKAGES)
def test_only_extras_bring_pyarrow(package: str) -> None:
    """pyarrow is larger than all other dependencies together, and only scans need it."""
    project = tomllib.loads((ROOT / "packages" / package / "pyproject.toml").read_text())["project"]
    assert not [text for text in project["dependencies"] if "pyarrow" in text or "[scan" in text]


@pytest.mark.parametrize("package", PACKAGES)
def test_dependencies_point_downwards(package: str) -> None:
    """No distribution depends on a sibling or on a layer above."""
    assert all(layer(other) < layer(package) for other in declared(package))


@pytest.mark.long
@pytest.mark.parametrize("package", PACKAGES)
def test_what_is_imported_is_declared_and_what_is_declared_is_imported(package: str) -> None:
    assert declared(package) == imported(package)
