"""Upserts the results of a running aggregate, of which the newest must win in any order.

Ordered edges are not enough: after a crash, the stored outputs of different source partitions are
replayed in a new order. The versions are in the table `conveyor_upserts`, so that the user's table
has only the query's columns. As in `GROUP BY`, null is a key like any other.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from hashlib import blake2b

from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Table
from conveyor_connectors.shared.sql.writing.arrays import plain_rows
from conveyor_connectors.shared.sql.writing.changes import taken
from conveyor_connectors.shared.sql.writing.fitting import Fitting
from conveyor_connectors.shared.sql.writing.own_tables import beside, own_table, stored_name

HEADER = "conveyor-upsert-version"
"""Set by a SQL stage. The version of a later result compares greater as a string."""
TABLE = "conveyor_upserts"
_KEYS = ("table_name", "key_hash")
_READ_AT_ONCE = 2000
_DELETED_AT_ONCE = 100


def upsert_newest(
    session: Session, name: str, table: Table, fitting: Fitting, versions: Sequence[str]
) -> None:
    """Write the newest row of each key, unless a newer one has been written."""
    columns, names = fitting.columns, sorted(fitting.keys)
    of_keys = {one: columns[one] for one in names}
    keys = [*plain_rows(table, of_keys, as_text=session.dialect != "mysql")] or [()] * len(versions)
    newest = {_hashed(keys[at]): at for at in sorted(range(len(keys)), key=versions.__getitem__)}
    stored = _advance(session, name, {key: versions[newest[key]] for key in sorted(newest)})
    rows = sorted(at for key, at in newest.items() if versions[at] >= stored.get(key, ""))
    if indexed := [at for at in rows if names and None not in keys[at]]:
        session.merge(table, taken(columns, columns, indexed), fitting.keys, update=True)
    # A unique index never matches a null, so these rows are replaced.
    if others := sorted(set(rows).difference(indexed)):
        matches = [_match(session, table, names, keys[at]) for at in others]
        for first in range(0, len(matches), _DELETED_AT_ONCE):
            condition = " OR ".join(matches[first : first + _DELETED_AT_ONCE])
            session.write(f"DELETE FROM {table.sql} WHERE {condition}")  # noqa: S608
        session.insert(table, taken(columns, columns, others))


def _advance(session: Session, name: str, versions: Mapping[str, str]) -> dict[str, str]:
    """Raise the stored versions of keys, which locks them. Return those that may be newer."""
    table = own_table(session, beside(name, TABLE), _KEYS, "version")
    owner, keys = stored_name(session, name), list(versions)
    rows = {"table_name": [owner] * len(keys), "key_hash": keys, "version": [*versions.values()]}
    session.merge(replace(table, version="version"), rows, _KEYS, update=True)
    text = table.columns["table_name"]
    query = (
        f"SELECT key_hash, version FROM {table.sql}"  # noqa: S608
        f" WHERE table_name = {session.default(text, owner)}"
        f" AND version <> {session.default(text, min(versions.values()))}"
    )
    latest = " FOR UPDATE" * (session.dialect == "mysql")  # Otherwise it may read a snapshot.
    stored = {}
    for first in range(0, len(keys), _READ_AT_ONCE):
        some = "', '".join(keys[first : first + _READ_AT_ONCE])
        for row in session.query(f"{query} AND key_hash IN ('{some}'){latest}"):
            stored[row[0]] = row[1]
    return stored


def _hashed(key: Sequence[object]) -> str:
    texts = [None if value is None else str(value) for value in key]
    return blake2b(ascii(texts).encode(), digest_size=16).hexdigest()


def _match(session: Session, table: Table, names: Sequence[str], key: Sequence[object]) -> str:
    conditions = [
        session.quote(name)
        + (" IS NULL" if value is None else f" = {session.default(table.columns[name], value)}")
        for name, value in zip(names, key, strict=True)
    ]
    return " AND ".join(conditions) or "TRUE"
