"""The commands in docs/install.md install every package."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness.typed_pages import ROOT, section
from packaging.requirements import Requirement

PACKAGES = sorted(ROOT.glob("packages/*/pyproject.toml"))


def requirements(folder: Path) -> list[Requirement]:
    """Run the page's loop and parse the requirements that it writes."""
    (loop,) = re.findall(
        r"^REPOSITORY=.*?^done > conveyor.txt$",
        section("docs/install.md", "Install from a Git URL"),
        re.DOTALL | re.MULTILINE,
    )
    subprocess.run(["bash", "-euc", loop], cwd=folder, check=True)
    return [Requirement(line) for line in (folder / "conveyor.txt").read_text().splitlines()]


def test_the_list_to_install_has_every_package(tmp_path: Path) -> None:
    """Each requirement points at its package's directory."""
    listed = requirements(tmp_path)
    found = {one.name: str(one.url).partition("#subdirectory=")[2] for one in listed}
    assert found == {path.parent.name: f"packages/{path.parent.name}" for path in PACKAGES}


@pytest.mark.long
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("installer", ["pip", "uv pip"])
def test_the_list_installs_everything(tmp_path: Path, installer: str) -> None:
    """A local clone stands in for the repository at the URL."""
    repository = tmp_path / "repository"
    subprocess.run(["git", "clone", "--quiet", ROOT.as_uri(), str(repository)], check=True)
    requirements(tmp_path)
    environment = {
        "GIT_ALLOW_PROTOCOL": "file",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"url.{repository.as_uri()}.insteadOf",
        "GIT_CONFIG_VALUE_0": "https://git.example/conveyor.git",
    }
    commands = f"""
        {sys.executable} -m venv new
        . new/bin/activate
        export {" ".join(f"{name}={value}" for name, value in environment.items())}
        {installer} install --quiet -r conveyor.txt
        for name in conveyor conveyor-raft conveyor-router conveyor-sidecar; do
            new/bin/$name --version
        done
    """
    subprocess.run(["bash", "-euc", commands], cwd=tmp_path, check=True)
