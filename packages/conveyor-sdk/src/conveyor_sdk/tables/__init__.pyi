"""Tables: rows in Arrow format, and operators that compute on their columns."""

from .frames import is_table, to_arrow

__all__ = [
    "is_table",
    "to_arrow",
]
