"""Find the service files and manifests that `conveyor dev` runs.

A directory contributes its own files, but not those of its subdirectories. Naming a Python file
excludes the other Python files, and naming a manifest excludes the other manifests.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from conveyor_config.manifest import SUFFIXES

HEAD_BYTES = 1 << 16

_IMPORT = re.compile(r"^\s*(from|import)\s+conveyor_sdk\b", re.MULTILINE)
_DECORATOR = re.compile(r"^\s*@(\w+\.)*(source|transform|sink|lookup)\b", re.MULTILINE)
_MANIFEST = re.compile(r"""\bapiVersion["']?\s*:\s*["']?conveyor/""")
_TEST = re.compile(r"test_.*|.*_test|conftest")


@dataclass(frozen=True, slots=True)
class Project:
    """The current contents of a project.

    Attributes:
        directory: The project directory. State is stored in its `.conveyor` subdirectory.
        programs: Python files that declare services.
        manifests: Files that contain Conveyor documents.
    """

    directory: Path
    programs: tuple[Path, ...]
    manifests: tuple[Path, ...]


def find(path: Path) -> Project:
    """Find the project at a file or directory.

    Files are recognized by pattern matching instead of parsing, so that a file with a syntax error
    still belongs to the project.
    """
    directory = path if path.is_dir() else path.parent
    suffixes = (".py", *SUFFIXES)
    entries = sorted(one for one in directory.iterdir() if one.suffix in suffixes and one.is_file())
    programs = [entry for entry in entries if entry.suffix == ".py" and _declares(entry)]
    manifests = [entry for entry in entries if entry.suffix in SUFFIXES and _is_manifest(entry)]
    if path.suffix == ".py":
        programs = [path]
    elif path.suffix in SUFFIXES:
        manifests = [path]
    return Project(directory, tuple(programs), tuple(manifests))


def near(file: Path) -> Path:
    """Return the path relative to the working directory, if it is inside it."""
    here = Path.cwd()
    return file.relative_to(here) if file.is_relative_to(here) else file


def _declares(file: Path) -> bool:
    if _TEST.fullmatch(file.stem):
        return False
    text = _head(file)
    return bool(_IMPORT.search(text) and _DECORATOR.search(text))


def _is_manifest(file: Path) -> bool:
    return bool(_MANIFEST.search(_head(file)))


def _head(file: Path) -> str:
    """Read only the start of a file, because the directory may contain large data files."""
    try:
        with file.open("rb") as opened:
            return opened.read(HEAD_BYTES).decode("utf-8", errors="replace")
    except OSError:  # The file was deleted after it was listed, or is not readable.
        return ""
