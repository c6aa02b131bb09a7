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

__all__ = [
    "Keyed",
    "Measure",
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
    "to_arrow",
    "total",
]
