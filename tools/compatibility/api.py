"""Compare a release's public Python API with the current packages.

griffe finds removed names, and parameters that were moved, removed or made required. This module
adds two checks: a function must not change between sync and async, and a class must keep its public
and built-in base classes, which `except` clauses rely on.
"""

from __future__ import annotations

import builtins
from collections.abc import Iterator
from pathlib import Path

import griffe

from compatibility.breaks import Break
from compatibility.offered import member
from compatibility.stubs import stub

REMEDIES = {
    griffe.BreakageKind.PARAMETER_MOVED: "add new parameters last, or make them keyword-only",
    griffe.BreakageKind.PARAMETER_REMOVED: "keep accepting it as an alias of its replacement",
    griffe.BreakageKind.PARAMETER_CHANGED_KIND: "keep accepting it in the old form",
    griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT: "restore the old default",
    griffe.BreakageKind.PARAMETER_CHANGED_REQUIRED: "restore the old default",
    griffe.BreakageKind.PARAMETER_ADDED_REQUIRED: "give it a default",
    griffe.BreakageKind.OBJECT_CHANGED_KIND: "keep the old usage working",
}


def changed(stubs: Path, packages: griffe.ModulesCollection) -> Iterator[Break]:
    """Yield the breaking changes between a release's stubs and the current packages."""
    for file in sorted(stubs.glob("*.pyi")):
        old = griffe.visit(file.stem, file, file.read_text())
        module = member(packages, file.stem)
        if module is None:
            yield Break(file.stem, "is gone", f"add it, with {', '.join(old.members)}")
            continue
        new = griffe.visit(file.stem, file, stub(module, old.members))
        for breakage in griffe.find_breaking_changes(old, new):
            yield from explained(breakage, packages)
        yield from different(old, new)


def explained(breakage: griffe.Breakage, packages: griffe.ModulesCollection) -> Iterator[Break]:
    """Convert a griffe breakage into a `Break`. `different` handles base classes."""
    kind, path = breakage.kind, breakage.obj.path
    parameter = breakage.old_value or breakage.new_value
    if kind is griffe.BreakageKind.OBJECT_REMOVED:
        yield Break(path, "is gone", alias_for(breakage.obj, packages))
    elif isinstance(parameter, griffe.Parameter):
        if not parameter.name.startswith("_"):
            yield Break(f"{path}({parameter.name})", kind.value, REMEDIES.get(kind, ""))
    elif kind is not griffe.BreakageKind.CLASS_REMOVED_BASE:
        yield Break(path, kind.value, REMEDIES.get(kind, ""))


def alias_for(gone: griffe.Object | griffe.Alias, packages: griffe.ModulesCollection) -> str:
    """Suggest how to restore a removed name: a re-export if it has moved, else an alias."""
    path, _, name = gone.path.rpartition(".")
    if gone.parent is not None and gone.parent.is_module:
        for module in modules(packages[path.partition(".")[0]]):
            found = module.members.get(name)
            if found is not None and not found.is_alias and not found.is_module:
                return f"add to {path}: from {module.path} import {name} as {name}"
    return f"add {name} to {path} as an alias of its replacement"


def modules(package: griffe.Object | griffe.Alias) -> Iterator[griffe.Object | griffe.Alias]:
    """Yield a package and all modules in it."""
    yield package
    for one in package.members.values():
        if not one.is_alias and one.is_module:
            yield from modules(one)


def different(old: griffe.Object, new: griffe.Object) -> Iterator[Break]:
    """Yield functions that changed between sync and async, and classes that lost a base."""
    for name, before in old.members.items():
        now = new.members.get(name)
        if isinstance(before, griffe.Function) and isinstance(now, griffe.Function):
            if ("async" in before.labels) != ("async" in now.labels):
                how = "is no longer async" if "async" in before.labels else "has become async"
                yield Break(before.path, how, "keep the old calling convention")
        elif isinstance(before, griffe.Class) and isinstance(now, griffe.Class):
            lost = {*map(str, before.bases)} - {*map(str, now.bases)}
            for base in sorted(lost & {*old.members, *dir(builtins)}):
                yield Break(f"{before.path}({base})", "is no longer a base class", "add the base")
            yield from different(before, now)
