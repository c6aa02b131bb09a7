"""The rows of one call, as they wait in memory to become objects."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from conveyor_sdk.databases.object_manifest import OWN
from conveyor_sdk.databases.row_lines import Row, csv_line, line_of

NAME_BYTES_MAX = 700
PART_BYTES_MAX = 200
"""With what is added to them they fit into a key of S3, and into the name of a file."""

_Line = bytes | Mapping[str, str]
"""A dictionary: of CSV, whose columns are known only with the last row."""


class Objects:
    """What a handler gets: the objects of its call, to add rows to."""

    def __init__(self) -> None:
        self._lines: list[tuple[str, _Line]] = []
        self._names: set[str] = set()
        """That are known to be good."""

    def write(self, row: Row, name: str) -> None:
        """Add a row to the object of this call that has a name.

        Args:
            row: A dictionary: where the name ends in `.csv` its values, under the columns that the
                rows of the object have; else a line of JSON. Text and bytes are a line as they are.
            name: Perhaps with folders. The object gets the number of its commit and a random tag
                before the suffix: `monday/sales.csv` is `monday/sales-000000000042-TAG.csv`.

        Raises:
            ValueError: No object can have that name, or the row has no form as text.
        """
        if name not in self._names:
            _check(name)
            self._names.add(name)
        if isinstance(row, Mapping) and name.endswith(".csv"):
            cells = {str(key): "" if value is None else str(value) for key, value in row.items()}
            "".join([*cells, *cells.values()]).encode()  # fails now, with its own record
            self._lines.append((name, cells))
        else:
            self._lines.append((name, line_of(row)))

    @contextmanager
    def part(self) -> Iterator[None]:
        """Enclose rows that are forgotten if anything is raised."""
        before = len(self._lines)
        try:
            yield
        except BaseException:
            del self._lines[before:]
            raise

    def whole(self) -> dict[str, bytes]:
        """Return what the objects hold, by the names that the handler has given."""
        by_name: dict[str, list[_Line]] = {}
        for name, line in self._lines:
            by_name.setdefault(name, []).append(line)
        return {name: _joined(lines) for name, lines in by_name.items()}


def _joined(lines: Sequence[_Line]) -> bytes:
    columns = {key: None for line in lines if isinstance(line, Mapping) for key in line}
    texts = [
        csv_line(map(line.get, columns)) if isinstance(line, Mapping) else line for line in lines
    ]
    return b"\n".join([*([csv_line(columns)] if columns else []), *texts, b""])


def _check(name: str) -> None:
    """Refuse what a store would refuse: that is found out only after the commit, too late."""
    parts = name.split("/")
    if not name.isprintable() or parts[0] == OWN or any(part[:1] in "." for part in parts):
        raise ValueError(
            f"{name!r:.200} is no name for an object: use one like monday/sales.csv, outside of"
            f" {OWN}, in which no part is empty or begins with a dot"
        )
    longest = max(len(part.encode()) for part in parts)
    if len(name.encode()) > NAME_BYTES_MAX or longest > PART_BYTES_MAX:
        raise ValueError(
            f"{name!r:.200} is too long a name for an object: it may have {NAME_BYTES_MAX} bytes,"
            f" and {PART_BYTES_MAX} between two slashes"
        )
