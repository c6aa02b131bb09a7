"""Determine the public Python names of a checkout, by module.

A name is public if it is in the `__all__` of a package's root, or if a README, a page or an example
imports or mentions it. If such a name is in a module's `__all__`, that whole list is public. The
internals pages and the changelogs do not make a name public.
"""

from __future__ import annotations

import ast
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import griffe

IN_PROSE = (
    "conveyor_sdk.testing.DeadLetter",
    "conveyor_sdk.testing.PipelineRun",
    "conveyor_sidecar.dead_letters.DeadLetter",
    "conveyor_sidecar.dead_letters.read_dead_letters",
)
"""Names that READMEs mention without a module, or use only as return values."""

CODE = re.compile(r"^```[ \t]*(?:py|python)\b[^\n]*\n(.*?)^```", re.MULTILINE | re.DOTALL)
DOTTED = re.compile(r"(?<!-m )\bconveyor_\w+(?:\.\w+)+")
MODULES = re.compile(r"^\| module \|.*\n\|[-| ]+\n((?:\|.*\n)+)", re.MULTILINE)
"""A table in a package's README that lists modules of the package."""
FIRST_CELL = re.compile(r"^\| `(\w+)` \|", re.MULTILINE)


def load(root: Path) -> griffe.ModulesCollection:
    """Read all packages of a checkout, without importing them."""
    sources = sorted(root.glob("packages/*/src"))
    loader = griffe.GriffeLoader(search_paths=sources)
    for source in sources:
        for package in source.glob("conveyor_*"):
            loader.load(package.name)
    loader.resolve_aliases(implicit=True, external=False)
    return loader.modules_collection


def offered(root: Path, packages: griffe.ModulesCollection) -> dict[str, list[str]]:
    """Return the public names of each module that has any."""
    found: dict[str, set[str]] = defaultdict(set)
    for package in packages.members:
        found[package].update(listed(packages[package]))
    for path in named(root):
        module, _, name = path.rpartition(".")
        target, owner = member(packages, path), member(packages, module)
        if target is None or owner is None:
            continue
        if name in listed(owner):
            found[module].update(listed(owner))
        elif target.is_module:
            found[path].update(listed(target) or defined(target))
        else:
            found[module].add(name)
    for path in IN_PROSE:
        module, _, name = path.rpartition(".")
        if member(packages, path) is not None:
            found[module].add(name)
    return {module: sorted(names) for module, names in sorted(found.items()) if names}


def member(packages: griffe.ModulesCollection, path: str) -> griffe.Object | griffe.Alias | None:
    """Return the object at a dotted path, or None."""
    try:
        found: griffe.Object | griffe.Alias = packages[path]
    except KeyError:
        return None
    return found


def listed(module: griffe.Object | griffe.Alias) -> list[str]:
    """Return the names in a module's `__all__`."""
    return [str(name) for name in module.exports or ()]


def defined(module: griffe.Object | griffe.Alias) -> list[str]:
    """Return the public classes and functions that a module defines."""
    members = module.members.items()
    return [
        name
        for name, one in members
        if one.is_public and not one.is_alias and (one.is_class or one.is_function)
    ]


def named(root: Path) -> Iterator[str]:
    """Yield the dotted paths that pages and examples import or name."""
    for example in root.glob("examples/**/*.py"):
        yield from imported(example.read_text())
    for page in pages(root):
        text = page.read_text()
        for block in CODE.findall(text):
            yield from imported(textwrap.dedent(block))
        yield from DOTTED.findall(CODE.sub("", text))
        if page.parent.parent.name == "packages":
            package = page.parent.name.replace("-", "_")
            for table in MODULES.findall(text):
                yield from (f"{package}.{module}" for module in FIRST_CELL.findall(table))


def pages(root: Path) -> Iterable[Path]:
    """Return the pages for users."""
    patterns = (
        "README.md",
        "packages/*/README.md",
        "docs/*.md",
        "docs/reference/python.md",
        "examples/*/README.md",
    )
    return [page for pattern in patterns for page in sorted(root.glob(pattern))]


def imported(code: str) -> Iterator[str]:
    """Yield the Conveyor names that code imports, or nothing if the code does not parse."""
    try:
        tree = ast.parse(code)
    except SyntaxError:
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("conveyor_"):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Import):
            yield from (one.name for one in node.names if one.name.startswith("conveyor_"))
