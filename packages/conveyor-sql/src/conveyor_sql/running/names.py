"""Column names, which SQL matches in any case and Arrow does not."""

from __future__ import annotations

from collections.abc import Iterable


def spelled(name: str, names: Iterable[str]) -> str:
    """Return the one of `names` that `name` refers to, or "" if there is none."""
    return next((one for one in names if one.lower() == name.lower()), "")


def quoted(name: str) -> str:
    """Return a name as a SQL identifier."""
    return '"{}"'.format(name.replace('"', '""'))
