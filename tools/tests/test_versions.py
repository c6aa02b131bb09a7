"""All packages have one version, require each other at it, and the deployment files name it."""

import importlib
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[2]
PROJECTS = {
    path.parent.name: tomllib.loads(path.read_text())["project"]
    for path in sorted(ROOT.glob("packages/*/pyproject.toml"))
}
VERSION = PROJECTS["conveyor-router"]["version"]


def test_all_packages_have_the_same_version():
    assert {project["version"] for project in PROJECTS.values()} == {VERSION}


@pytest.mark.parametrize("package", PROJECTS)
def test_a_package_requires_exactly_its_own_version_of_the_others(package):
    project = PROJECTS[package]
    extras = project.get("optional-dependencies", {}).values()
    required = map(Requirement, [*project["dependencies"], *(r for e in extras for r in e)])
    unmatched = [r for r in required if r.name in PROJECTS and r.specifier != f"=={VERSION}"]
    assert unmatched == []


@pytest.mark.parametrize("package", PROJECTS)
def test_a_package_reports_its_version(package):
    assert importlib.import_module(package.replace("-", "_")).__version__ == VERSION


def test_the_lock_file_has_the_version():
    locked = tomllib.loads((ROOT / "uv.lock").read_text())["package"]
    ours = {entry["name"]: entry["version"] for entry in locked if entry["name"] in PROJECTS}
    assert ours == dict.fromkeys(PROJECTS, VERSION)


def test_the_chart_and_the_image_tags_have_the_version():
    mention = re.compile(
        r"(?:conveyor-[a-z]+:|\$image:|image\.tag=|^(?:appV|v)ersion: |io/version: \")"
        r"(\d+\.\d+\.\d+)",
        re.MULTILINE,
    )
    patterns = ("deploy/Containerfile", "deploy/chart/*.yaml", "deploy/manifests/*", "docs/*.md")
    found = {
        (str(path.relative_to(ROOT)), version)
        for pattern in patterns
        for path in ROOT.glob(pattern)
        for version in mention.findall(path.read_text())
    }
    assert ("deploy/chart/Chart.yaml", VERSION) in found
    assert {(path, version) for path, version in found if version != VERSION} == set()


@pytest.mark.parametrize("package", PROJECTS)
def test_a_changelog_begins_with_the_version_and_has_each_recorded_release(package):
    text = (ROOT / "packages" / package / "CHANGELOG.md").read_text()
    sections = dict(re.findall(r"^## (\S+) \((\w+)\)$", text, re.MULTILINE))
    assert next(iter(sections)) == VERSION
    recorded = {path.parent.name for path in ROOT.glob("released/*/surface.json")}
    assert recorded <= set(sections.values())
