"""Triggers with which the database tracks changes to state entries.

An incremental checkpoint reads only what changed since the previous one (`checkpoints/changes.py`).
Triggers catch the writes of every process and release. A stage that has never been checkpointed
pays only one lookup in a small, empty table.

`conveyor_state_marks` numbers the marks of each stage. `conveyor_state_changes` has a row for each
entry that has changed since the oldest mark. `made` is the number of the mark at which the entry
was created, or 0 if it already existed, and `changed` is the number at its last change.

An entry that is created and deleted after the latest mark leaves no row, so there are never many
more rows than entries. The exception is a mark whose `made` is 0: the state is then being read
while it changes, and the reader may have seen that entry.
"""

from __future__ import annotations

from conveyor_sdk.state.backends.state_table import STATE

MARKS = f"{STATE}_marks"
CHANGES = f"{STATE}_changes"

_OF = "stage = {row}.stage AND name = {row}.name AND key = {row}.key AND start = {row}.start"
_LATEST = f"FROM {MARKS} WHERE stage = {{row}}.stage ORDER BY number DESC LIMIT 1"


def _noted(row: str, made: str) -> str:
    return (
        f"INSERT INTO {CHANGES}"
        f" SELECT {row}.stage, {row}.name, {row}.key, {row}.start, {made}, number"
        f" {_LATEST.format(row=row)}"
        " ON CONFLICT (stage, name, key, start) DO UPDATE SET changed = excluded.changed"
        f" WHERE {CHANGES}.changed <> excluded.changed;"
    )


def _forgotten(row: str) -> str:
    return (
        f"DELETE FROM {CHANGES} WHERE {_OF.format(row=row)}"  # noqa: S608
        f" AND made = (SELECT number {_LATEST.format(row=row)});"
    )


def _tables(text: str, number: str, options: str) -> tuple[str, ...]:
    return (
        f"CREATE TABLE {MARKS} (stage {text}, number {number}, made {number}, mark {text},"
        f" PRIMARY KEY (stage, number)){options}",
        f"CREATE TABLE {CHANGES} (stage {text}, name {text}, key {text}, start {number},"
        f" made {number}, changed {number}, PRIMARY KEY (stage, name, key, start)){options}",
    )


IN_SQLITE = (
    *_tables("TEXT", "INTEGER", " WITHOUT ROWID"),
    f"CREATE TRIGGER {STATE}_made AFTER INSERT ON {STATE} BEGIN {_noted('new', 'made')} END",
    f"CREATE TRIGGER {STATE}_changed AFTER UPDATE ON {STATE} BEGIN {_noted('new', '0')} END",
    f"CREATE TRIGGER {STATE}_gone AFTER DELETE ON {STATE}"
    f" BEGIN {_noted('old', '0')} {_forgotten('old')} END",
)
IN_POSTGRESQL = (
    *_tables("text", "bigint", ""),
    # An existing row is not rewritten, because that would dominate the trigger's cost.
    f"CREATE FUNCTION {STATE}_note() RETURNS trigger LANGUAGE plpgsql AS $$"  # noqa: S608
    " DECLARE one record; latest bigint; new_made bigint; BEGIN"
    " IF TG_OP = 'DELETE' THEN one := old; ELSE one := new; END IF;"
    f" SELECT number, made INTO latest, new_made {_LATEST.format(row='one')};"
    " IF latest IS NULL THEN RETURN NULL; END IF;"
    f" IF TG_OP = 'DELETE' THEN DELETE FROM {CHANGES}"
    f" WHERE {_OF.format(row='one')} AND made = latest;"
    f" ELSE PERFORM 1 FROM {CHANGES} WHERE {_OF.format(row='one')} AND changed = latest; END IF;"
    " IF FOUND THEN RETURN NULL; END IF;"
    f" INSERT INTO {CHANGES} VALUES (one.stage, one.name, one.key, one.start,"
    " CASE TG_OP WHEN 'INSERT' THEN new_made ELSE 0 END, latest)"
    " ON CONFLICT (stage, name, key, start) DO UPDATE SET changed = excluded.changed;"
    " RETURN NULL; END $$",
    f"CREATE TRIGGER {STATE}_noted AFTER INSERT OR UPDATE OR DELETE ON {STATE}"
    f" FOR EACH ROW EXECUTE FUNCTION {STATE}_note()",
)
