"""The header `conveyor-columns`, which names the column types of a JSON row.

JSON cannot tell a decimal or a date from text. A source that knows the types sends them as a JSON
object, such as `{"price":"decimal(10,2)"}`, so that a sink that creates a table need not guess. The
header may omit columns. The types are `text`, `integer`, `float`, `decimal`, `decimal(P,S)`,
`boolean`, `date`, `time`, `timestamp` (without a zone), `timestamptz`, `binary`, `json` and `uuid`.
A reader treats any other type as unknown.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

HEADER = "conveyor-columns"


def parse_types(header: str) -> dict[str, str]:
    """Return the types by column. A header that is empty or malformed names none."""
    try:
        return msgspec.json.decode(header, type=dict[str, str])
    except msgspec.DecodeError:
        return {}


def format_types(types: Mapping[str, str]) -> str:
    """Return the header's value."""
    return msgspec.json.encode(types).decode()
