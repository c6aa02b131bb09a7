"""Print the tests that the changes since a commit can affect: `python tools/affected.py REF`.

Uncommitted and untracked files count as changes. The selection errs towards too many tests.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from shards import ROOT, SHARDS

SHARED = ("conftest.py", "pyproject.toml", "uv.lock", "proto/", "integration-tests/harness/")
"""Every test depends on these."""


def dependents(package: str) -> set[str]:
    """Return a package and all that require it, directly or not, with any extra."""
    requires = {}
    for file in ROOT.glob("packages/*/pyproject.toml"):
        project = tomllib.loads(file.read_text())["project"]
        lines = [project.get("dependencies", []), project.get("optional-dependencies", {})]
        requires[file.parent.name] = set(re.findall(r"conveyor-[a-z]+", str(lines)))
    found = {package}
    while added := {name for name, needs in requires.items() if needs & found} - found:
        found |= added
    return found


def affected(changes: Iterable[str]) -> list[str]:
    """Return the test files that the changed paths can affect."""
    tests = {file for shard in SHARDS.values() for file in shard.files()}
    prefixes: set[str] = set()
    words: set[str] = set()
    for change in changes:
        path = PurePosixPath(change)
        if change.startswith(SHARED):
            return sorted(tests)
        if path.match("test_*.py"):
            prefixes.add(change)
        elif path.parts[0] != "packages":
            # Tests of pages, examples and recordings name the directory that they read.
            prefixes |= {f"{path.parts[0]}/", "tools/"}
            words.add(path.parts[0])
        elif path.parts[2] == "tests":
            prefixes |= {f"packages/{path.parts[1]}/", "integration-tests/"}
        else:
            prefixes |= {f"packages/{name}/" for name in dependents(path.parts[1])}
            prefixes |= {"integration-tests/", "deploy/", "examples/", "tools/"}
            # Tests also use packages that their own package does not require.
            words |= {path.parts[1], path.parts[1].replace("-", "_")}
    return sorted(
        test
        for test in tests
        if test.startswith(tuple(prefixes))
        or any(word in Path(ROOT, test).read_text() for word in words)
    )


def changed_since(commit: str) -> list[str]:
    """Return the paths that differ from a commit. A renamed file has both of its paths."""
    commands = (
        ["git", "diff", "--name-only", "--no-renames", "-z", commit, "--"],
        ["git", "ls-files", "--others", "--exclude-standard", "-z"],
    )
    listed = (subprocess.check_output(words, cwd=ROOT, text=True) for words in commands)
    return [path for text in listed for path in text.split("\0") if path]


if __name__ == "__main__":
    print(*affected(changed_since(sys.argv[1])), sep="\n")
