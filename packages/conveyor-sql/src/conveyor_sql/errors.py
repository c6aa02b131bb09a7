"""The errors of SQL stages, by what is at fault: the query, a value, or the amount of work."""

from __future__ import annotations

from conveyor_sdk.errors import DefinitionError, SdkError

_EXCERPT_CHARACTERS = 100


class QueryError(DefinitionError):
    """A query is invalid, cannot run on a stream, or does not fit the columns of its input.

    Attributes:
        message: What is wrong.
        query: The text that `position` refers to.
        position: The index of the first character at fault, if known. See `character_index`.
        length: The number of characters at fault.
        rewrite: What to write instead.
    """

    def __init__(
        self,
        message: str,
        *,
        query: str = "",
        position: int | None = None,
        length: int = 1,
        rewrite: str = "",
    ) -> None:
        super().__init__(message)
        self.message = message
        self.query = query
        self.position = position
        self.length = length
        self.rewrite = rewrite

    @property
    def location(self) -> tuple[int, int] | None:
        """The line and column of `position`, both counted from 1."""
        if self.position is None or not self.query:
            return None
        before = self.query.rstrip()[: self.position]
        return before.count("\n") + 1, len(before) - before.rfind("\n")

    def __str__(self) -> str:
        """Return the message, the line of the query with carets below it, and the rewrite."""
        lines = [self.message]
        if self.location is not None:
            line, column = self.location
            lines = [f"line {line}, column {column}: {self.message}", *self._excerpt(line, column)]
        return "\n".join([*lines, self.rewrite] if self.rewrite else lines)

    def _excerpt(self, line: int, column: int) -> list[str]:
        text = self.query.split("\n")[line - 1].rstrip().replace("\t", " ")
        start = max(0, min(column - _EXCERPT_CHARACTERS // 2, len(text) - _EXCERPT_CHARACTERS))
        end = min(len(text), start + _EXCERPT_CHARACTERS)
        margin = "  ..." if start else "  "
        carets = "^" * max(1, min(self.length, end - column + 1))
        return [
            margin + text[start:end] + ("..." if end < len(text) else ""),
            " " * (len(margin) + column - 1 - start) + carets,
        ]


class DataError(SdkError, ValueError):
    """A query fails on a value, as in a cast or an overflow."""


class LimitError(SdkError):
    """A query exceeds its limit on memory or time."""


def character_index(query: str, byte_offset: int) -> int:
    """Convert a position that DuckDB reports, in bytes of UTF-8, to an index into `query`."""
    return len(query.encode(errors="replace")[:byte_offset].decode(errors="ignore"))
