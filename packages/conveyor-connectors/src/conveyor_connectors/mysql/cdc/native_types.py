"""The column types with which a MySQL or MariaDB copy, which uses utf8mb4, can hold every value."""

from __future__ import annotations

import re
from collections.abc import Mapping

from conveyor_connectors.shared.sql.schema import Table

ROW_CHARS_MAX = 15_000
"""A row has 65,535 bytes, a character needs four, and the other columns need room too."""
_WIDER = {"tinytext": "text", "text": "mediumtext", "mediumtext": "longtext"}


def native_types(table: Table, collations: Mapping[str, str | None]) -> dict[str, str]:
    """Return each column's declared type, or a wider one where that type would reject values."""
    lengths = {
        name: int(found[1])
        for name, column in table.columns.items()
        if (found := re.fullmatch(r"(?:var)?char\((\d+)\)", column.declared))
    }
    types = {}
    for name, column in table.columns.items():
        declared, collation = column.declared, collations.get(name) or ""
        if declared.startswith(("enum", "set")) and "?" in declared:
            declared = "text"  # The catalog prints a four-byte character as a question mark.
        elif not collation.startswith(("utf8", "ascii")):
            declared = _WIDER.get(declared, declared)  # These types limit bytes, not characters.
        types[name] = declared
    excess = sum(lengths.values()) - ROW_CHARS_MAX
    for name in sorted(lengths, key=lengths.__getitem__, reverse=True):
        if excess > 0 and name not in table.key:
            types[name] = "mediumtext"
            excess -= lengths[name]
    return types
