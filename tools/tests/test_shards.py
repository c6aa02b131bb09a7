"""The selection of tests by `nox -s everything` and `nox -s affected`."""

import subprocess
from collections import Counter

from affected import affected
from shards import ROOT, SHARDS, SIMULATED


def test_every_test_file_is_in_exactly_one_shard():
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*/test_*.py"]
    files = subprocess.check_output(command, cwd=ROOT, text=True).split()
    counts = Counter(file for shard in SHARDS.values() for file in shard.files())
    assert len(files) > 500
    assert [file for file in files if counts[file] != 1] == []


def test_the_mutants_of_every_package_are_in_a_shard():
    packages = {path.parents[2].name for path in ROOT.glob("packages/*/tests/mutants/planted")}
    assert {name.replace("-", "_") for name in packages} == set(SIMULATED)
    commands = [command for shard in SHARDS.values() for command in shard.commands]
    for package in SIMULATED:
        assert any(f"mutants.py --package {package}" in command for command in commands)


def test_a_changed_test_affects_only_itself():
    assert affected(["tools/tests/test_shards.py"]) == ["tools/tests/test_shards.py"]


def test_a_changed_package_affects_its_dependents_but_not_its_dependencies():
    tests = affected(["packages/conveyor-registry/src/conveyor_registry/forecast.py"])
    packages = {test.split("/")[1] for test in tests if test.startswith("packages/")}
    assert {"conveyor-registry", "conveyor-router", "conveyor-cli"} <= packages
    assert "conveyor-raft" not in packages
    assert "integration-tests/test_cluster.py" in tests


def test_a_changed_page_affects_the_tests_that_read_the_manual():
    tests = affected(["docs/tutorial.md"])
    assert "integration-tests/test_tutorial.py" in tests
    assert "integration-tests/test_cluster.py" not in tests
