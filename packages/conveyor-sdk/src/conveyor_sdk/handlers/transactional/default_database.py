"""Where the state of a transform is kept that names no database.

`CONVEYOR_STATE` says it, so that the same code runs on a laptop and in a cluster: a folder, in
which each transform has a SQLite file, or a PostgreSQL database, which instances can share.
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
    """Return the database of a service by its name; nothing is made before it is used.

    Raises:
        DefinitionError: The variable names neither, or PostgreSQL's library is not installed.
    """
    place = environ.get(VARIABLE, "").strip()
    scheme, is_address, rest = place.partition("://")
    if is_address and scheme.lower() in _POSTGRESQL:
        return PostgresDatabase(f"postgresql://{rest}")
    folder = Path(place).expanduser().absolute()
    if is_address or not folder.is_dir():
        said = f"{scheme}://…" if is_address else folder  # an address may have a password
        raise DefinitionError(
            f"{VARIABLE} says where {service} keeps its state, and {said} is no folder: name one"
            " that exists, or postgresql://USER@HOST/DATABASE"
        )
    return SqliteDatabase(folder / f"{service}.state.sqlite")
