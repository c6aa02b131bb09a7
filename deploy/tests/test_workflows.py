"""Required steps of the hosted workflows and the image build."""

from __future__ import annotations

from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]


def test_integration_tests_have_what_they_skip_without() -> None:
    """They need root, the first release's commit, and an API server."""
    workflows = ROOT / ".github" / "workflows"
    tests = yaml.safe_load((workflows / "ci.yml").read_text())["jobs"]["tests"]
    shard = yaml.safe_load((workflows / "everything.yml").read_text())["jobs"]["shard"]
    for job in (tests, shard):
        assert job["steps"][0]["with"]["fetch-depth"] == 0
    *before, last = (step.get("run", "") for step in shard["steps"])
    assert last.startswith("sudo env CI=true ")
    assert "nox -s everything" in last
    assert any("kubernetes-server" in command for command in before)


def test_images_get_nothing_from_an_index_without_its_hash() -> None:
    """A third party could publish a higher version under one of Conveyor's package names."""
    deploy = ROOT / "deploy"
    lines = ((deploy / "Containerfile").read_text() + (deploy / "install.sh").read_text()).split(
        "\n"
    )
    installs = [line for line in lines if "uv pip install" in line]
    assert installs
    assert all("--require-hashes" in line or "--no-index" in line for line in installs)
