"""Tables: rows in Arrow format, and operators that compute on their columns."""

from .frames import Keyed, is_table, to_arrow

__all__ = [
    "Keyed",
    "is_table",
    "to_arrow",
]
