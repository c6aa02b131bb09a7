"""The names of SQL stages. A package can import lazily only from its own modules."""

from conveyor_sdk.queries.declaration import sql
from conveyor_sdk.queries.references import Reference

__all__ = ["Reference", "sql"]
