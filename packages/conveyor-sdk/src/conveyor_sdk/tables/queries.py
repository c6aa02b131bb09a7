"""The public names of conveyor-sql. A package can import lazily only from its own modules."""

from conveyor_sql.declaration import sql
from conveyor_sql.references import Reference

__all__ = ["Reference", "sql"]
