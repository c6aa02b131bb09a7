"""Divide a project's files into code, which every release replaces, and data, which moves once."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from conveyor_cli.dev.project import PYPROJECT, Project
from conveyor_cli.dev.project_files import GENERATED_MARKER, STATE_DIRECTORY

CODE_SUFFIXES = (".py", ".sql")
_SKIPPED = (
    *(".env", ".env.*", "*.env", ".envrc", STATE_DIRECTORY),
    *(".git", ".hg", ".tox", ".nox", ".*_cache", "__pycache__", "*.egg-info", "node_modules"),
)
_FOREIGN = (GENERATED_MARKER, "pyvenv.cfg", "conda-meta")


def paths_in(top: Path, exclude: Sequence[str] = ()) -> Iterator[Path]:
    """Yield the entries of a tree, parents first, without secrets and the files of tools."""
    secrets = {(top / one).resolve() for one in (".env", os.getenv("CONVEYOR_SECRETS_DIR")) if one}
    waiting = [top]
    while waiting:
        for path in sorted(waiting.pop().iterdir()):
            if matches(path.name, _SKIPPED) or matches(path.relative_to(top), exclude):
                continue
            if path.resolve() in secrets or any((path / one).exists() for one in _FOREIGN):
                continue
            yield path
            if path.is_dir() and not path.is_symlink():
                waiting.append(path)


def is_code(path: Path, project: Project) -> bool:
    """Return whether a file is part of every release."""
    is_named = path.suffix in CODE_SUFFIXES or path.name == PYPROJECT or path in project.manifests
    return is_named and path.is_file()


def matches(path: Path | str, patterns: Iterable[str]) -> bool:
    """Return whether a shell pattern matches a relative path or one of its parents."""
    names = [str(one) for one in (Path(path), *Path(path).parents[:-1])]
    return any(fnmatchcase(name, str(Path(pattern))) for pattern in patterns for name in names)
