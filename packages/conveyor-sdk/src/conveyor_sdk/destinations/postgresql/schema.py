"""Conveyor's tables in PostgreSQL: created on first use, or by an administrator beforehand."""

from __future__ import annotations

from conveyor_sdk.destinations.database import ANSWERS, CREATE_DECISIONS, DECISIONS, TABLE
from conveyor_sdk.state.backends import change_tracking, state_commits, versioned_states
from conveyor_sdk.state.backends.change_tracking import CHANGES, MARKS
from conveyor_sdk.state.backends.state_commits import COMMITS
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.backends.versioned_states import VERSIONS

SCHEMA_LOCK = "pg_advisory_xact_lock(hashtextextended('conveyor_written', 0))"
"""Held while tables are created: of two concurrent CREATE statements, one would fail."""
CREATE = {
    TABLE: (
        f"CREATE TABLE IF NOT EXISTS {TABLE}"
        " (stage text, first bytea, next bytea, PRIMARY KEY (stage, first))",
    ),
    ANSWERS: (
        f"CREATE TABLE IF NOT EXISTS {ANSWERS}"
        " (stage text, first bytea, last bytea, answers bytea, PRIMARY KEY (stage, first))",
    ),
    STATE: (
        f"CREATE TABLE IF NOT EXISTS {STATE} (stage text, name text, key text, start bigint,"
        " until bigint, value text, PRIMARY KEY (stage, name, key, start))",
        # The condition is always true. It keeps queries for a key from using this index, which
        # looks as good as the primary key to a server without statistics.
        f"CREATE INDEX IF NOT EXISTS {STATE}_until ON {STATE} (stage, name, until)"
        " WHERE until IS NOT NULL",
    ),
    VERSIONS: versioned_states.CREATE,
    COMMITS: state_commits.CREATE,
    MARKS: change_tracking.IN_POSTGRESQL,
    DECISIONS: (CREATE_DECISIONS,),
}
"""The statements to run if a table is missing. Even with IF NOT EXISTS they need privileges."""
_PRIVILEGES = {
    "SELECT, INSERT, UPDATE, DELETE": (TABLE, STATE, COMMITS, MARKS, CHANGES),
    "SELECT, INSERT, DELETE": (ANSWERS,),
    "SELECT, INSERT, UPDATE": (VERSIONS, DECISIONS),
}
_NAME_BYTES_MAX = 63


def postgresql_ddl(*, role: str | None = None, schema: str = "public") -> str:
    """Return an SQL script that creates Conveyor's tables, for an administrator to run.

    The script is one transaction. It creates only what is missing, so it can run again.

    Args:
        role: An existing role, which is granted the least privileges that services need.
        schema: An existing schema, which must be in the role's `search_path`.

    Raises:
        ValueError: A name is not a valid PostgreSQL identifier.
    """
    schema = _quoted("schema", schema)
    lines = [
        "BEGIN;",
        f"SET LOCAL search_path = {schema};",
        "DO $conveyor$ BEGIN",
        f"  PERFORM {SCHEMA_LOCK};",
    ]
    for table, statements in CREATE.items():
        lines.append(f"  IF to_regclass('{table}') IS NULL THEN")
        lines += [f"    {statement};" for statement in statements]
        lines.append("  END IF;")
    lines.append("END $conveyor$;")
    if role is not None:
        role = _quoted("role", role)
        lines.append(f"GRANT USAGE ON SCHEMA {schema} TO {role};")
        lines += [
            f"GRANT {privileges} ON {', '.join(tables)} TO {role};"
            for privileges, tables in _PRIVILEGES.items()
        ]
    return "\n".join([*lines, "COMMIT;", ""])


def _quoted(kind: str, name: str) -> str:
    if not name.isprintable() or not 0 < len(name.encode()) <= _NAME_BYTES_MAX:
        raise ValueError(
            f"{name!r} is not a valid {kind} name. Use 1 to {_NAME_BYTES_MAX} printable bytes."
        )
    return '"' + name.replace('"', '""') + '"'
