"""Test harnesses stay out of the wheels, and their released entry points still start them."""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
HARNESSES = sorted(ROOT.glob("packages/*/harness/*_harness"))
SHIMS = [
    ROOT / "packages/conveyor-control/src/conveyor_control/testing/simulator.py",
    ROOT / "packages/conveyor-raft/src/conveyor_raft/testing/scripts.py",
    ROOT / "packages/conveyor-sdk/src/conveyor_sdk/testing/simulator.py",
    ROOT / "packages/conveyor-sidecar/src/conveyor_sidecar/testing/simulator.py",
]

each_harness = pytest.mark.parametrize("harness", HARNESSES, ids=lambda path: path.name)
each_shim = pytest.mark.parametrize("shim", SHIMS, ids=lambda path: path.parents[1].name)


def imported(directory: Path) -> set[str]:
    """Return the top-level packages that the modules in a directory import."""
    modules: set[str] = set()
    for path in directory.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom) and node.module and not node.level:
                modules.add(node.module)
            elif isinstance(node, ast.Import):
                modules.update(alias.name for alias in node.names)
    return {module.partition(".")[0] for module in modules}


def run_help(shim: Path, cwd: Path, search_path: str = "") -> subprocess.CompletedProcess[str]:
    """Run a copy of a shim with `--help`."""
    return subprocess.run(
        [sys.executable, str(shim), "--help"],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": search_path, "PYTHONSAFEPATH": "1"},
        capture_output=True,
        text=True,
        check=False,
    )


def installed(shim: Path, directory: Path) -> Path:
    """Copy a shim to where a wheel would put it, away from the source tree."""
    copy = directory / "site-packages" / shim.relative_to(shim.parents[2])
    copy.parent.mkdir(parents=True)
    return Path(shutil.copy(shim, copy))


def test_only_the_shims_name_a_harness() -> None:
    """Searching the text also finds imports by name, such as `import_module`."""
    name = re.compile(rf"\b({'|'.join(harness.name for harness in HARNESSES)})\b")
    sources = sorted(ROOT.glob("packages/*/src/**/*.py"))
    assert [path for path in sources if name.search(path.read_text())] == SHIMS


@each_harness
def test_a_harness_is_in_the_source_distribution_and_not_in_the_wheel(harness: Path) -> None:
    """Hatch puts every file of a project into its sdist unless the settings select files."""
    settings = tomllib.loads((harness.parents[1] / "pyproject.toml").read_text())
    targets = settings["tool"]["hatch"]["build"]["targets"]
    assert all(package.startswith("src/") for package in targets["wheel"]["packages"])
    assert not {"include", "only-include", "packages"} & set(targets["sdist"])
    assert not [pattern for pattern in targets["sdist"]["exclude"] if "harness" in pattern]


@each_harness
def test_a_harness_imports_only_what_its_package_depends_on(harness: Path) -> None:
    """Otherwise it would not run from the source distribution of that package."""
    project = tomllib.loads((harness.parents[1] / "pyproject.toml").read_text())["project"]
    names = [project["name"], *project["dependencies"]]
    allowed = {re.split(r"[\[<>=!~; ]", name)[0].replace("-", "_") for name in names}
    ours = {name for name in imported(harness) if re.fullmatch(r"conveyor_\w+|\w*harness", name)}
    assert ours <= {harness.name, *allowed}


@pytest.mark.long
@each_shim
@pytest.mark.parametrize("place", ["editable", "checkout", "sdist", "PYTHONPATH"])
def test_a_shim_starts_its_harness(shim: Path, place: str, tmp_path: Path) -> None:
    """The harness is beside the shim, below the working directory, or on the search path."""
    project = shim.parents[3]
    run = run_help(
        shim if place == "editable" else installed(shim, tmp_path),
        {"checkout": ROOT, "sdist": project}.get(place, tmp_path),
        str(project / "harness") if place == "PYTHONPATH" else "",
    )
    assert run.returncode == 0, run.stderr
    assert run.stdout.startswith(f"usage: python -m {shim.parents[1].name}.testing.{shim.stem}")


@each_shim
def test_a_shim_without_its_harness_says_how_to_run_it(shim: Path, tmp_path: Path) -> None:
    """The exit code is 2, because 1 means that the harness found a bug."""
    run = run_help(installed(shim, tmp_path), tmp_path)
    assert run.returncode == 2
    assert "ships with the source" in run.stderr
    assert f"packages/{shim.parents[3].name}/harness" in run.stderr
