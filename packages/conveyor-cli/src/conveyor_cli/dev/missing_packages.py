"""Turn the failed import of a package into the command that installs it."""

from __future__ import annotations

import contextlib
import importlib.util
import re
import shlex
import shutil
import sys
import tomllib
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from conveyor_cli.connectors.installed import extra_requirements
from conveyor_cli.dev.project_files import files_under

_EXTRA = re.compile(r"(.*); install the extra (conveyor-\w+)\[(\w+)\]")
_DISTRIBUTIONS = {
    "PIL": "pillow",
    "bs4": "beautifulsoup4",
    "cv2": "opencv-python",
    "dateutil": "python-dateutil",
    "jwt": "pyjwt",
    "kafka": "kafka-python",
    "MySQLdb": "mysqlclient",
    "psycopg": "psycopg[binary]",
    "psycopg2": "psycopg2-binary",
    "sklearn": "scikit-learn",
}
"""Common modules that are installed under another name."""


def missing_package(error: BaseException, directory: Path) -> str:
    """Return what is missing and how to install it, or an empty string for any other error."""
    if found := _EXTRA.fullmatch(str(error)):
        needed = extra_requirements(metadata.distribution(found[2]), found[3])
        return f"{found[1]}; run `{_install(*needed)}`"
    name = error.name if isinstance(error, ModuleNotFoundError) else None
    if not name or "." in name or name in sys.stdlib_module_names or name.startswith("conveyor"):
        return ""
    if any(name in (file.stem, file.parent.name) for file in files_under(directory)):
        return ""  # The project's own module is imported by the wrong path.
    missing = f"module {name} is not installed"
    if needed_here := list(_uninstalled_dependencies(directory)):
        return f"{missing}; install the project's dependencies with `{_install(*needed_here)}`"
    if name in _DISTRIBUTIONS:
        return f"{missing}; run `{_install(_DISTRIBUTIONS[name])}`"
    return f"{missing}; if its package has the same name, run `{_install(name)}`"


def _uninstalled_dependencies(directory: Path) -> Iterator[str]:
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        project = tomllib.loads((directory / "pyproject.toml").read_text("utf-8-sig"))["project"]
        for one in map(Requirement, project["dependencies"]):
            applies = one.marker is None or one.marker.evaluate()
            is_installed = any(metadata.distributions(name=one.name))
            if applies and not is_installed and not one.name.startswith("conveyor-"):
                yield str(one)


def _install(*requirements: str) -> str:
    has_only_uv = importlib.util.find_spec("pip") is None and shutil.which("uv")
    return shlex.join([*(["uv"] if has_only_uv else []), "pip", "install", *requirements])
