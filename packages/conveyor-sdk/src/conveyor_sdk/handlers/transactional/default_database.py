"""The database of a stateful transform that does not name one.

`CONVEYOR_STATE` selects it, so that the same code runs on a laptop and in a cluster. It is either a
directory, in which each transform has a SQLite file, or a PostgreSQL database that instances can
share.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.destinations.postgresql.database import PostgresDatabase
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.errors import DefinitionError

VARIABLE = "CONVEYOR_STATE"
_POSTGRESQL = frozenset({"postgresql", "postgres"})


def default_database(service: str, environ: Mapping[str, str]) -> Database:
    """Return the default database of a service. Nothing is created until it is used.

    Raises:
        DefinitionError: The variable is neither a directory nor a PostgreSQL URL, or psycopg is not
            installed.
    """
    place = environ.get(VARIABLE, "").strip()
    scheme, is_address, rest = place.partition("://")
    if is_address and scheme.lower() in _POSTGRESQL:
        return PostgresDatabase(f"postgresql://{rest}")
    folder = Path(place).expanduser().absolute()
    if is_address or not folder.is_dir():
        said = f"{scheme}://…" if is_address else folder  # A URL may contain a password.
        raise DefinitionError(
            f"cannot store the state of {service}: {said} is not a directory; set {VARIABLE} to "
            "an existing directory or to postgresql://USER@HOST/DATABASE"
        )
    return SqliteDatabase(folder / f"{service}.state.sqlite")
