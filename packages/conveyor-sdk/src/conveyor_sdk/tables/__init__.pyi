"""Tables: rows in Arrow format, and operators that compute on their columns."""

from .frames import Keyed, is_table, to_arrow
from .operators.declarations import aggregate, deduplicate, join
from .operators.measures import (
    Measure,
    combine,
    count,
    distinct_count,
    first,
    last,
    maximum,
    mean,
    minimum,
    total,
)
from .queries import Reference, sql

__all__ = [
    "Keyed",
    "Measure",
    "Reference",
    "aggregate",
    "combine",
    "count",
    "deduplicate",
    "distinct_count",
    "first",
    "is_table",
    "join",
    "last",
    "maximum",
    "mean",
    "minimum",
    "sql",
    "to_arrow",
    "total",
]
