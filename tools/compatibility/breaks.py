"""Breaking changes, and the accepted exceptions.

`released/exceptions.toml` lists each exception with its reason. `[source]` covers what is read from
the code, and `[running]` covers the output of running processes. An unused exception is an error,
which keeps the file current.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, order=True)
class Break:
    """A part of a release's public interface that no longer works.

    Attributes:
        what: Its name, as used in the exceptions file.
        how: How it changed.
        remedy: How to make it work again.
    """

    what: str
    how: str
    remedy: str = ""

    def __str__(self) -> str:
        return f"{self.what}: {self.how}" + (f"\n    {self.remedy}" if self.remedy else "")


def excepted(file: Path, table: str) -> dict[str, str]:
    """Return the exceptions in one table of the file, mapped to their reasons.

    Raises:
        ValueError: An exception has no reason.
    """
    reasons: dict[str, str] = tomllib.loads(file.read_text())[table]
    for what, reason in reasons.items():
        if not reason.strip():
            raise ValueError(f"{file.name}: say why {what!r} is an exception")
    return reasons


def without_exceptions(breaks: Iterable[Break], reasons: dict[str, str]) -> list[Break]:
    """Return the breaks that have no exception, followed by the unused exceptions."""
    found = set(breaks)
    unused = reasons.keys() - {one.what for one in found}
    return sorted(one for one in found if one.what not in reasons) + [
        Break(what, "is an unused exception", "remove it from released/exceptions.toml")
        for what in sorted(unused)
    ]
