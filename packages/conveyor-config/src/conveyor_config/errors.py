"""Errors in settings and manifests. Each one reports its location and how to fix it."""

from collections.abc import Iterable
from dataclasses import dataclass

from conveyor_registry.model import Problem, Severity


class ConfigError(Exception):
    """Base class of this package's errors. Nothing was changed; fix the input and retry."""

    retry_safe = True


class FileUnreadable(ConfigError):  # noqa: N818
    """A requested file is missing, unreadable or not a regular file."""

    def __init__(self, file: str, reason: str) -> None:
        self.file = file
        super().__init__(f"{file}: {reason}")


class YamlRefused(ConfigError):  # noqa: N818
    """The input is not valid YAML, exceeds a limit, or uses an unsupported YAML feature."""

    def __init__(self, file: str, line: int, column: int, reason: str) -> None:
        self.file = file
        self.line = line
        self.column = column
        self.reason = reason
        super().__init__(f"{file}:{line}:{column}: {reason}")


@dataclass(frozen=True, slots=True)
class Located:
    """A problem with its location: `file:line`, an environment variable or a flag."""

    place: str
    problem: Problem

    @property
    def is_error(self) -> bool:
        """Whether the problem is an error rather than a warning."""
        return self.problem.severity is Severity.ERROR

    def __str__(self) -> str:
        """Format the problem as one line, plus two for the caret of a predicate error."""
        where = f"{self.problem.where}: " if self.problem.path else ""
        severity = "" if self.is_error else "warning: "
        return f"{self.place}: {severity}{where}{self.problem.text}"


class _ProblemsError(ConfigError):
    def __init__(self, problems: Iterable[Located]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(str(problem) for problem in self.problems))


class SettingsRefused(_ProblemsError):  # noqa: N818
    """The settings are invalid. `problems` lists every problem found."""


class ManifestsRefused(_ProblemsError):  # noqa: N818
    """At least one manifest is invalid. `problems` lists the problems of all files."""


class InsecureBindRefused(ConfigError):  # noqa: N818
    """A process without certificates was configured to listen beyond loopback."""

    def __init__(self, address: str) -> None:
        self.address = address
        super().__init__(
            f"{address} is reachable from other machines, and without certificates any client "
            "could control this process; bind to a loopback address such as 127.0.0.1, or set "
            "CONVEYOR_INSECURE=true if the network is trusted"
        )
