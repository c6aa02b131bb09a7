"""A release's public interface other than Python names and protocols, as lists of lines.

Removing a line is a breaking change. So is making an optional flag or key required (`needs`).
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from compatibility import commands
from compatibility.breaks import Break
from compatibility.texts import Package

Surface = dict[str, list[str]]

REMEDIES = {
    "flags": "declare it as an alias of the option that replaced it",
    "variables": "read it as a fallback when its replacement is not set",
    "keys": "accept it as an alias of the key that replaced it",
    "exit codes": "exit with the old code",
    "events": "restore the event's code and name",
    "metrics": "export it alongside its replacement",
    "statistics": "keep counting under the old name",
    "needs": "give it a default",
}


def surface(root: Path) -> Surface:
    """Return the interface lists of a checkout. Its packages must be installed."""
    packages = [Package(source) for source in sorted(root.glob("packages/*/src/conveyor_*"))]
    programs = commands.programs(root).items()
    flags = [flag for name, command in programs for flag in commands.flags(name, command)]
    keys = list(commands.all_keys())
    lists: dict[str, set[str]] = {
        "flags": {flag for flag, _ in flags},
        "keys": {key for key, _ in keys},
        "needs": {one for one, needed in (*flags, *keys) if needed},
        "variables": {*commands.settings_variables()},
        "exit codes": set(),
        "events": set(),
        "metrics": set(),
        "statistics": set(),
    }
    for package in packages:
        lists["flags"].update(package.flags())
        lists["variables"].update(package.variables())
        lists["exit codes"].update(package.exit_codes())
        lists["events"].update(package.events())
        lists["metrics"].update(package.metrics())
        lists["statistics"].update(package.statistics())
    lists["flags"].update(harness_flags(root))
    # The `conveyor` command reads some of its variables through the operations library.
    lists["variables"] |= {
        line.replace("conveyor_operations ", "conveyor_cli ") for line in lists["variables"]
    }
    return {what: sorted(lines) for what, lines in lists.items()}


def harness_flags(root: Path) -> Iterator[str]:
    """Yield the flags of each harness module under the name of the shim that starts it."""
    for harness in sorted(root.glob("packages/*/harness/*_harness")):
        package = harness.parents[1].name.replace("-", "_")
        shims = harness.parents[1] / "src" / package / "testing"
        for line in Package(harness).flags():
            program, _, flag = line.partition(" ")
            module = program.partition(".")[2]
            if (shims / f"{module}.py").exists():
                yield f"{package}.testing.{module} {flag}"


def lost(old: Surface, new: Surface) -> Iterator[Break]:
    """Yield the items that were removed, and those that have become required."""
    for what, lines in new.items():
        if what == "needs":
            could_be_left_out = {*old["flags"], *old["keys"]} - {*old["needs"]}
            for line in sorted(could_be_left_out & {*lines}):
                yield Break(line, "has become required", REMEDIES[what])
        else:
            for line in sorted({*old.get(what, ())} - {*lines}):
                yield Break(line, f"is gone from the {what}", REMEDIES[what])
