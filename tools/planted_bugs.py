"""Mutants: deliberate bugs, stored as text patches and applied to a copy of the package.

They measure whether the test suite detects bugs. The shipped code has no switches for them. Each
patch is a paragraph of a text file in the package's `tests/mutants/planted`:

    the name of the bug, a sentence                          (then, until the next empty line:)
    in core/ballot.py
    found by simulation                                      or: found by tests/core/test_x.py ...
    -    replica.promise(message.sender, VoteReply(granted))
    +    replica.send(message.sender, VoteReply(granted))

If the simulator has scenarios, `found by simulation of barrier_rounds` runs only that one.
A path such as `in sidecar_harness/router.py` patches the package's test harness instead.

A package can have mutants if it has a simulator in `testing/simulator.py`. The simulator must
accept `--seeds N --jobs 1 --stop`, print `seed 17 after 812 events: INVARIANT` for the first seed
that violates an invariant, and replay that seed with `--seed 17`.

Lines that start with `-` are replaced by those that start with `+`. Lines that start with a space
are context. The old lines must occur exactly once in the module, and the new ones must be working
Python. A mutant does not count as detected if it merely crashes (on an undefined name or a missing
key, for example), or if the seed also fails without the patch.
"""

from __future__ import annotations

import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import conveyor_raft

_ROOT = Path(__file__).parents[1]
_PACKAGE = Path(conveyor_raft.__file__).parent
_HARNESSES = sorted(_ROOT.glob("packages/*/harness"))
_SIMULATION = "simulation"
_FAILED_SEED = re.compile(r"^seed (\d+) after (\d+) events: (.*)$", re.MULTILINE)
_FAILED_TEST = re.compile(r"^(?:FAILED|ERROR) (\S*?::[^\n]*?)( - .*)?$", re.MULTILINE)
_ERROR = re.compile(r"^E +([\w.]+)", re.MULTILINE)
_OWN_FAILURE = ("NameError", "UnboundLocalError", "ImportError", "SyntaxError")
_NO_RULE = (*_OWN_FAILURE, "AttributeError", "KeyError", "IndexError", "TypeError")
_SECONDS_MAX = 1_800


class PlantedBug(NamedTuple):
    """One mutant.

    Attributes:
        module: The path of the patched module within the package.
        tests: The tests that must detect it, relative to the package's test directory. Empty if the
            simulator must detect it.
        old: The replaced text, which occurs exactly once in the module.
        area: The first line of the patch file.
        package: The package's directory.
        scenario: The simulator scenario to run, if there are several.
    """

    name: str
    module: str
    tests: tuple[str, ...]
    old: str
    new: str
    area: str = "Mutants"
    package: Path = _PACKAGE
    scenario: str = ""


class Find(NamedTuple):
    """How a mutant was detected. `seeds` is 0 if a test detected it."""

    seeds: int
    events: int
    by: str
    seconds: float


def read_bugs(folder: Path | None = None, package: Path = _PACKAGE) -> list[PlantedBug]:
    """Return the mutants in a directory, by default the one in the package's tests.

    Raises:
        ValueError: A patch is malformed, or a name is used twice.
    """
    bugs: list[PlantedBug] = []
    tests = _ROOT / "packages" / package.name.replace("_", "-") / "tests"
    for file in sorted((folder or tests / "mutants" / "planted").glob("*.txt")):
        text = file.read_text().strip()
        area = text.partition("\n")[0].strip("# .")
        for block in re.split(r"\n{2,}", text):
            lines = [line for line in block.split("\n") if not line.startswith("#")]
            if lines:
                bugs.append(_parse(lines, file)._replace(area=area, package=package))
    names = [bug.name for bug in bugs]
    for name in names:
        if names.count(name) > 1:
            raise ValueError(f"two bugs are called {name!r}")
    return bugs


def _parse(lines: Sequence[str], file: Path) -> PlantedBug:
    name = lines[0]
    try:
        module = lines[1].removeprefix("in ")
        finder = lines[2].removeprefix("found by ")
        patch = lines[3:]
        if module == lines[1] or finder == lines[2] or any(line[0] not in "+- " for line in patch):
            raise ValueError
    except (IndexError, ValueError):
        raise ValueError(f"{file.name}: {name!r} is not name, `in`, `found by`, patch") from None
    old = "".join(f"{line[1:]}\n" for line in patch if line[0] != "+")
    new = "".join(f"{line[1:]}\n" for line in patch if line[0] != "-")
    if not old or old == new:
        raise ValueError(f"{file.name}: {name!r} changes nothing")
    simulation, _, scenario = finder.partition(" of ")
    if simulation == _SIMULATION:
        return PlantedBug(name, module, (), old, new, scenario=scenario)
    return PlantedBug(name, module, tuple(finder.split()), old, new)


def _target(bug: PlantedBug) -> tuple[Path, str]:
    """Return the directory of the patched package or harness, and the module's path in it."""
    first, _, rest = bug.module.partition("/")
    if first.endswith("_harness"):
        return _ROOT / "packages" / bug.package.name.replace("_", "-") / "harness" / first, rest
    return bug.package, bug.module


def patch(bug: PlantedBug) -> str:
    """Return the source of the mutant's module with the patch applied.

    Raises:
        ValueError: The patch does not match exactly once.
        SyntaxError: The patched module does not compile.
    """
    source, module = _target(bug)
    text = "\n" + (source / module).read_text()
    found = text.count(f"\n{bug.old}")
    if found != 1:
        raise ValueError(f"{bug.name}: {bug.module} holds the patched text {found} times")
    patched = text.replace(f"\n{bug.old}", f"\n{bug.new}")[1:]
    compile(patched, bug.module, "exec")
    return patched


def plant(bug: PlantedBug, folder: Path) -> None:
    """Write a patched copy of the package into `folder`. Raises the same errors as `patch`."""
    patched = patch(bug)
    source, module = _target(bug)
    copy = folder / source.name
    shutil.copytree(source, copy)  # With its bytecode, so that only the patched module compiles.
    Path(importlib.util.cache_from_source(str(copy / module))).unlink(missing_ok=True)
    (copy / module).write_text(patched)


def hunt(bug: PlantedBug, *, seeds: int, tests: Path, events: int | None = None) -> Find | None:
    """Apply a mutant and run the suite; return how it was detected, or None if it survived.

    Args:
        bug: The mutant.
        seeds: The maximum number of seeds to run.
        tests: The package's test directory.
        events: The number of events per seed, if the simulator has that option.

    Raises:
        ValueError: The patch does not match exactly once.
        SyntaxError: The patched module does not compile.
        RuntimeError: The patched code crashes, which does not count as detection.
    """
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as name:
        plant(bug, Path(name))
        if bug.tests:
            found = _test(bug, Path(name), tests)
        else:
            found = _simulate(bug, Path(name), seeds=seeds, events=events)
    return None if found is None else found._replace(seconds=time.monotonic() - started)


def _simulate(bug: PlantedBug, folder: Path, *, seeds: int, events: int | None) -> Find | None:
    simulator = f"{bug.package.name}.testing.simulator"
    options: tuple[str, ...] = () if events is None else ("--events", str(events))
    if bug.scenario:
        options += ("--scenario", bug.scenario)
    run = _run(folder, simulator, "--stop", "--jobs", "1", "--seeds", str(seeds), *options)
    found = _FAILED_SEED.search(run.stdout)
    if found is None:
        if run.returncode:
            raise RuntimeError(f"{bug.name}: the simulator did not run: {run.stderr}")
        return None
    if found[3].startswith(_NO_RULE):
        raise RuntimeError(f"{bug.name}: the patched code does not run: {found[3]}")
    if _run(bug.package.parent, simulator, "--seed", found[1], *options).returncode:
        raise RuntimeError(f"{bug.name}: seed {found[1]} fails without the bug, too: {found[3]}")
    return Find(int(found[1]) + 1, int(found[2]), found[3], 0.0)


def _test(bug: PlantedBug, folder: Path, tests: Path) -> Find | None:
    paths = [str((tests / path).resolve()) for path in bug.tests]
    options = ("-x", "-q", "-p", "no:cacheprovider", "--tb=short", "--timeout=60")
    chance = "--hypothesis-profile=ci"  # Use the same examples on every run and machine.
    root = f"--rootdir={tests.resolve()}"
    run = _run(folder, "pytest", *options, chance, root, "--import-mode=importlib", *paths)
    found = _FAILED_TEST.search(run.stdout)
    if found is None:
        if run.returncode:
            raise RuntimeError(f"{bug.name}: the tests did not run: {run.stdout}{run.stderr}")
        return None
    for error in _ERROR.findall(run.stdout):
        if error.startswith(_OWN_FAILURE):
            raise RuntimeError(f"{bug.name}: the patched code does not run: {error} in {found[1]}")
    path, _, test = found[1].partition("::")
    return Find(0, 0, f"{Path(path).name}::{test}", 0.0)


def _run(folder: Path, module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    search_path = os.pathsep.join(map(str, [folder, *_HARNESSES]))
    environment = {**os.environ, "PYTHONPATH": search_path}
    return subprocess.run(
        (sys.executable, "-m", module, *arguments),
        env=environment,
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
        timeout=_SECONDS_MAX,
    )


def select(bugs: Sequence[PlantedBug], words: Sequence[str]) -> Iterator[PlantedBug]:
    """Yield the mutants whose names contain any of the words, or all if there are no words."""
    for bug in bugs:
        if not words or any(word in bug.name for word in words):
            yield bug
