"""Validation problems, with their path in the document and a suggestion.

A rejected document reports all its problems at once, so the author can fix them in one pass.
Warnings do not cause rejection. For example, a pipeline that names an unregistered service is
accepted and waits for it.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple, Self

Path = tuple[str | int, ...]
"""The keys and list indexes that lead from the root of a document to a value."""


class Severity(StrEnum):
    """The severity of a problem. Only errors cause a document to be rejected."""

    ERROR = "error"
    WARNING = "warning"


def render_path(path: Path) -> str:
    """Format a path: `("spec", "edges", 1, "when")` becomes `spec.edges[1].when`."""
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f"[{part}]"
        else:
            text += f".{part}" if text else part
    return text


_PATH_PART = re.compile(r"\[([0-9]{1,9})\]|\.?([^.\[\]]+)")


def parse_path(text: str) -> Path:
    """Parse the output of `render_path`. A key that contains dots is split at them."""
    return tuple(
        int(match.group(1)) if match.group(1) else match.group(2)
        for match in _PATH_PART.finditer(text)
    )


class Problem(NamedTuple):
    """A validation problem. `str()` gives one line, plus two for a predicate's caret."""

    severity: Severity
    path: Path
    message: str
    nearest: str | None = None

    @classmethod
    def error(cls, path: Path, message: str, nearest: str | None = None) -> Self:
        """Create a problem that causes the document to be rejected."""
        return cls(Severity.ERROR, path, message, nearest)

    @classmethod
    def warning(cls, path: Path, message: str, nearest: str | None = None) -> Self:
        """Create a problem that is reported but does not cause rejection."""
        return cls(Severity.WARNING, path, message, nearest)

    @property
    def where(self) -> str:
        """The formatted path, or an empty string for the whole document."""
        return render_path(self.path)

    @property
    def text(self) -> str:
        """The message, followed by the suggestion if there is one."""
        if self.nearest is None:
            return self.message
        return f"{self.message} (did you mean {self.nearest!r}?)"

    def __str__(self) -> str:
        """Format the severity, path and message."""
        where = f"{self.where}: " if self.path else ""
        return f"{self.severity}: {where}{self.text}"


class DocumentRefused(ValueError):  # noqa: N818 - named after the event
    """A document is invalid. `problems` lists every problem found."""

    retry_safe = False

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(str(problem) for problem in self.problems))


def errors_of(problems: Iterable[Problem]) -> list[Problem]:
    """Return the problems that are errors."""
    return [problem for problem in problems if problem.severity is Severity.ERROR]
