"""Find a project's directory, programs and manifests, by the rules in docs/projects.md."""

from __future__ import annotations

import contextlib
import os
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from conveyor_cli.dev.project_files import (
    STATE_DIRECTORY,
    SUFFIXES,
    contents,
    files_in,
    files_under,
    has_both_kinds,
    is_package,
    subdirectories,
)
from conveyor_cli.errors import CommandFailed

PYPROJECT = "pyproject.toml"
_KEYS = ("services", "manifests")


class ProjectError(CommandFailed):
    """The project's `pyproject.toml` or `.env` is invalid."""


@dataclass(frozen=True, slots=True)
class Project:
    """The current contents of a project.

    Attributes:
        directory: The project directory, which is the working directory of its processes.
        programs: The Python files and package directories that each run as one process.
        manifests: Files that contain Conveyor documents.
        ignored: Manifests and service files in subdirectories that were seen but are not used.
    """

    directory: Path
    programs: tuple[Path, ...]
    manifests: tuple[Path, ...]
    ignored: tuple[Path, ...] = ()

    @property
    def is_flat(self) -> bool:
        """Whether the project consists only of service files and manifests in its directory."""
        files = (*self.programs, *self.manifests)
        return all(one.parent == self.directory and one.is_file() for one in files)


def find(path: Path, directory: Path | None = None) -> Project:
    """Find the project that a file or directory belongs to.

    Args:
        path: A Python file excludes the other programs, and a manifest the other manifests.
        directory: The project directory, if it is known.

    Raises:
        ProjectError: `[tool.conveyor]` is invalid.
    """
    project = _project_in(directory or _directory_of(path))
    if path.suffix == ".py":
        return replace(project, programs=(path,), ignored=())
    if path.suffix in SUFFIXES:
        return replace(project, manifests=(path,), ignored=())
    return project


def enclosing(start: Path) -> Path | None:
    """Return the nearest directory, from `start` upward, that is evidently a project's root."""
    for one in (start, *start.parents):
        if any(os.access(one / name, os.F_OK) for name in (STATE_DIRECTORY, PYPROJECT)):
            return one
        if not is_package(one) and has_both_kinds(one):
            return one
    return None


def modules_of(program: Path) -> list[Path]:
    """Return the files that are executed to load a program."""
    if not program.is_dir():
        return [program]
    if contents(main := program / "__main__.py").runs:
        return [main]
    return sorted(file for file in files_under(program) if contents(file).declares)


def near(file: Path) -> Path:
    """Return the path relative to the working directory, if it is inside it."""
    here = Path.cwd()
    return file.relative_to(here) if file.is_relative_to(here) else file


def _directory_of(path: Path) -> Path:
    """Return the directory of the enclosing project if that uses `path`, or else `path`'s own."""
    own = path if path.is_dir() else path.parent
    outer = enclosing(own) or own.parent
    if outer == own or has_both_kinds(own):
        return own
    # In a monorepo, the nearest `pyproject.toml` may belong to something else.
    return next((one for one in dict.fromkeys((outer, own.parent)) if _uses(one, path)), own)


def _uses(directory: Path, path: Path) -> bool:
    """Return whether a directory is evidently a project, and has a file at or below `path`."""
    try:
        project = _project_in(directory)
    except ProjectError:
        return False
    used = (*project.manifests, *(file for one in project.programs for file in modules_of(one)))
    is_evident = (directory / STATE_DIRECTORY).exists() or (project.programs and project.manifests)
    return bool(is_evident) and any(file.is_relative_to(path) for file in used)


def _project_in(directory: Path) -> Project:
    listed = _listed(directory)
    own, inner = files_in(directory), subdirectories(directory)
    nested = [file for one in inner for file in files_under(one)]
    scripts = [file for file in own if contents(file).decorates]
    manifests = [file for file in own if contents(file).is_manifest]
    others = [file for file in nested if contents(file).is_manifest]
    programs = scripts if scripts and manifests else _programs(directory, scripts, own, inner)
    programs = listed.get("services", programs)
    if "manifests" in listed:
        manifests = [file for one in listed["manifests"] for file in _manifests_at(one)]
        others = []
    elif not manifests or programs != scripts:
        # Without these signs, the directory may merely be the parent of several projects.
        is_project = programs or (directory / PYPROJECT).exists()
        manifests += [
            file
            for file in others
            if is_project or file.relative_to(directory).parts[0] in ("pipelines", "manifests")
            if any(map(file.is_relative_to, programs)) or not _is_other_project(file.parent)
        ]
    if "services" not in listed:
        imported = {name for one in programs for name in contents(one).imports}
        others += [
            file
            for file in nested
            if contents(file).decorates and not any(map(file.is_relative_to, programs))
            if imported.isdisjoint(file.relative_to(directory).parts)
        ]
    ignored = sorted({*others} - {*manifests})
    return Project(directory, tuple(programs), tuple(sorted({*manifests})), tuple(ignored))


def _is_other_project(directory: Path) -> bool:
    return not is_package(directory) and has_both_kinds(directory)


def _programs(
    directory: Path, scripts: Sequence[Path], own: Sequence[Path], inner: Sequence[Path]
) -> list[Path]:
    """Return the scripts, and the packages with services that no script imports."""
    packages = [one for one in inner if is_package(one)]
    if (src := directory / "src") in inner and src not in packages:
        packages += subdirectories(src)
        own = [*own, *files_in(src)]
        scripts = [file for file in own if contents(file).decorates]
    scripts = scripts or [file for file in own if contents(file).runs]
    imported = {name for file in scripts for name in contents(file).imports}
    return [*scripts, *(one for one in packages if one.name not in imported and modules_of(one))]


def _manifests_at(path: Path) -> list[Path]:
    if not path.is_dir():
        return [path]
    return [file for file in (*files_in(path), *files_under(path)) if contents(file).is_manifest]


def _listed(directory: Path) -> dict[str, list[Path]]:
    """Return the paths that `[tool.conveyor]` lists under each of its keys."""
    file, text = directory / PYPROJECT, ""
    try:
        with contextlib.suppress(FileNotFoundError):
            text = file.read_text("utf-8-sig", "replace")
        tools = tomllib.loads(text).get("tool", {}) if "conveyor" in text else {}
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise ProjectError(f"cannot read {near(file)}: {error}") from None
    table = tools.get("conveyor", {}) if isinstance(tools, dict) else {}
    place = f"{near(file)}: [tool.conveyor]"
    if not isinstance(table, dict):
        raise ProjectError(f"{place} must be a table")
    for key, paths in table.items():
        if key not in _KEYS:
            raise ProjectError(f"{place} has no key {key!r}; use {' or '.join(_KEYS)}")
        if not isinstance(paths, list) or not all(isinstance(one, str) for one in paths):
            raise ProjectError(f"{place} {key} must be a list of paths")
        for one in map(Path, paths):
            if one.is_absolute() or ".." in one.parts or not (directory / one).exists():
                raise ProjectError(f"{place} {key}: the project has no file or directory {one}")
    return {key: sorted({directory / one for one in paths}) for key, paths in table.items()}
