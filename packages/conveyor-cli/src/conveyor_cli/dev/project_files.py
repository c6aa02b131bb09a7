"""List the files of a project, and recognize the ones that concern Conveyor.

Files are recognized by pattern matching instead of parsing, so that a file with a syntax error
still belongs to the project. `conveyor dev` repeats the search twice a second, so it is bounded,
and a file is read again only when it has changed.
"""

from __future__ import annotations

import functools
import os
import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

SUFFIXES = (".yaml", ".yml", ".json")
"""As in `conveyor_config.manifest`, which is too slow to import for every command."""
STATE_DIRECTORY = ".conveyor"
GENERATED_MARKER = ".conveyor-generated"
"""A file that marks its directory as the output of `conveyor generate`."""
HEAD_BYTES = 1 << 16
ENTRIES_MAX = 2_000
"""How many entries outside Python packages are listed under each subdirectory of a project."""

_SKIPPED = frozenset({"test", "tests", "__pycache__", "node_modules", "site-packages"})
_SKIPPED_OUTSIDE_PACKAGES = frozenset({"build", "dist", "docs", "examples"})
_FOREIGN = (GENERATED_MARKER, STATE_DIRECTORY, "pyproject.toml", "pyvenv.cfg", "conda-meta")
"""A subdirectory with one of these is generated, another project, or a virtual environment."""

_IMPORT = re.compile(r"^[ \t]*(?:from|import)\s+(\w+)", re.MULTILINE)
_DECORATOR = re.compile(r"^[ \t]*@(\w+\.)*(source|transform|sink|lookup)\b", re.MULTILINE)
_QUERY = re.compile(r"^\w.*= *((conveyor_sdk\.)?tables\.)?sql\(", re.MULTILINE)
_FACTORY = re.compile(
    r"^(\w.*= *)?(\w+\.)?(source|transform|sink|lookup|aggregate|deduplicate|join|clock)\(",
    re.MULTILINE,
)
_RUN = re.compile(r"\bconveyor_sdk(\.| import (\([^)]*|[\w, ]*))\b(run|serve)\b")
_MANIFEST = re.compile(r"""\bapiVersion["']?\s*:\s*["']?conveyor/""")
_TEST = re.compile(r"test_.*|.*_test|conftest")


@dataclass(frozen=True, slots=True)
class Contents:
    """What a file appears to contain.

    Attributes:
        is_manifest: It has Conveyor documents.
        decorates: It declares a service with a decorator or with `sql`.
        declares: It declares a service with a decorator, or with a call such as `aggregate`.
        runs: It uses the SDK's `run` or `serve`.
        imports: The top-level modules that it imports.
    """

    is_manifest: bool = False
    decorates: bool = False
    declares: bool = False
    runs: bool = False
    imports: frozenset[str] = frozenset()


def contents(file: Path) -> Contents:
    """Classify a file. One that was deleted or is not readable contains nothing."""
    try:
        status = file.stat()
        return _contents(file, status.st_ctime_ns, status.st_size)
    except OSError:
        return Contents()


@functools.lru_cache(maxsize=16_384)
def _contents(file: Path, *_version: int) -> Contents:
    with file.open("rb") as opened:
        text = opened.read(HEAD_BYTES).decode("utf-8-sig", errors="replace")
    if file.suffix != ".py":
        return Contents(is_manifest=bool(_MANIFEST.search(text)))
    imports = frozenset(_IMPORT.findall(text))
    if "conveyor_sdk" not in imports or _TEST.fullmatch(file.stem):
        return Contents()
    decorates = bool(_DECORATOR.search(text) or _QUERY.search(text))
    declares = decorates or bool(_FACTORY.search(text))
    return Contents(False, decorates, declares, bool(_RUN.search(text)), imports)


def is_package(directory: Path) -> bool:
    """Return whether a directory is a regular Python package."""
    return os.access(directory / "__init__.py", os.F_OK)


def has_both_kinds(directory: Path) -> bool:
    """Return whether a directory directly contains both services and manifests."""
    found = [contents(file) for file in files_in(directory)]
    return any(one.decorates for one in found) and any(one.is_manifest for one in found)


def files_in(directory: Path) -> list[Path]:
    """Return the Python, YAML and JSON files that a directory directly contains."""
    named = (one for one in _entries(directory) if one.name.endswith((".py", *SUFFIXES)))
    return [Path(one) for one in named if os.path.isfile(one)]  # noqa: PTH113 - never raises


def subdirectories(directory: Path) -> list[Path]:
    """Return the subdirectories that may contain the project's services or manifests."""
    return _searched(_entries(directory))


def files_under(top: Path) -> Iterator[Path]:
    """Yield the Python and YAML files in a directory tree, skipping large data directories."""
    waiting, budget = deque([top]), ENTRIES_MAX
    while waiting:
        directory = waiting.popleft()
        if is_package(directory):
            entries = _entries(directory)
        else:
            limit = max(0, budget // 2)  # One large directory must not hide its siblings.
            entries = _entries(directory, limit)
            budget -= len(entries) + 1
            if len(entries) == limit:
                continue
        waiting += _searched(entries)
        for one in entries:
            is_named = one.name.endswith((".py", ".yaml", ".yml")) and one.name[0] != "."
            if is_named and os.path.isfile(one):  # noqa: PTH113
                yield Path(one)


def _searched(entries: list[os.DirEntry[str]]) -> list[Path]:
    return [
        Path(one)
        for one in entries
        if one.is_dir(follow_symlinks=False)
        if not (one.name.startswith(".") or one.name in _SKIPPED)
        if one.name not in _SKIPPED_OUTSIDE_PACKAGES or is_package(Path(one).parent)
        if not any(os.access(f"{one.path}/{name}", os.F_OK) for name in _FOREIGN)
    ]


def _entries(directory: Path, limit: int | None = None) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(directory) as entries:
            return sorted(islice(entries, limit), key=lambda one: one.name)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return []
