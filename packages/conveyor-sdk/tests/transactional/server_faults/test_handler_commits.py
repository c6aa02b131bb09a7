"""A handler cannot end its PostgreSQL transaction."""

import random
from contextlib import suppress

import psycopg
import pytest
from psycopg import sql

from conveyor_sdk import sink, transform
from conveyor_sdk.destinations.postgresql.transaction_statements import (
    ending_statement,
    may_end_transaction,
)

ENDING = [
    "COMMIT",
    b"commit work",
    sql.SQL("END {}").format(sql.SQL("TRANSACTION")),
    "COMMIT AND CHAIN",
    "\n-- done\n/* a /* nested */ comment */CoMMit;",
    "INSERT INTO numbers VALUES (98); COMMIT",
    "ROLLBACK",
    "ABORT; INSERT INTO numbers VALUES (98)",
    "ROLLBACK AND CHAIN",
    "SELECT '\\';COMMIT;--'",
    "PREPARE TRANSACTION 'x'",
]
HARMLESS = [
    "SELECT 'a;COMMIT', E'\\';COMMIT;', $x$;END;$$;$x$ AS \";abort\" -- ;COMMIT",
    "SELECT E'a' -- continued\n '\\';COMMIT;'",
    "SAVEPOINT a; ROLLBACK TO a; ROLLBACK WORK TO SAVEPOINT a; RELEASE a",
    "DO $$ BEGIN PERFORM 1; END $$; SELECT CASE WHEN true THEN 1 END;",
    "CREATE OR REPLACE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE 1 WHEN 1 THEN 1 END; END",
    "CREATE OR REPLACE PROCEDURE p() BEGIN ATOMIC END; SELECT 1 AS a$b$",
    "PREPARE transaction AS SELECT 1; DEALLOCATE transaction",
    "/* ; COMMIT /* ; */ ; END; */ SELECT 1",
]


def raise_rollback(db):
    raise psycopg.Rollback


def use_with(db):
    with db:
        pass


def use_client_cursors(db):
    db.cursor_factory = psycopg.ClientCursor
    db.execute("ROLLBACK; INSERT INTO numbers VALUES (%s)", (98,))


WAYS = [
    *(lambda db, text=text: db.execute(text) for text in ENDING),
    lambda db: db.commit(),
    lambda db: db.rollback(),
    lambda db: db.close(),
    lambda db: db.cursor().executemany("COMMIT", [()]),
    lambda db: list(db.cursor().stream("COMMIT")),
    lambda db: db.cursor().copy("COMMIT").__enter__(),
    raise_rollback,
    use_with,
    use_client_cursors,
]


def ending(declare, database, way):
    @declare(database=database)
    def save(n: int, db) -> None:
        db.execute("INSERT INTO numbers VALUES (%s)", (n,))
        if n % 10 == 2:
            way(db)

    return save


@pytest.mark.long
@pytest.mark.parametrize("declare", [sink, transform])
def test_every_way_is_rejected_and_spares_the_other_records(site, call, declare):
    database = site.database()
    for index, way in enumerate(WAYS):
        if way is raise_rollback and declare is transform:
            continue  # A transform treats it like any other exception.
        first = 100 + 10 * index
        failures = call(ending(declare, database, way), [first + 1, first + 2, first + 3])
        assert failures == {first + 2: "RETRY"}, index
        assert "A handler must not use" in failures.reasons
        assert site.numbers == [first + 1, first + 3]
        site.admin.execute("DELETE FROM numbers")


def test_the_server_rejects_a_commit_that_bypasses_the_cursors(site, call):
    database = site.database()
    for way in [
        lambda db: db.pgconn.exec_(b"COMMIT"),
        lambda db: psycopg.ClientCursor(db).execute("COMMIT"),
        lambda db: psycopg.RawCursor(db).execute("ROLLBACK"),
        lambda db: psycopg.RawCursor(db).execute("ROLLBACK AND CHAIN"),
    ]:
        failures = call(ending(sink, database, way), [1, 2, 3])
        assert (failures[1], failures[3], site.numbers) == ("BUSY", "BUSY", [])
        assert 2 in failures
    assert call(ending(sink, database, lambda db: db.execute("DO $$BEGIN COMMIT; END$$")), [2])
    assert site.numbers == []


def test_statements_that_only_look_alike_run(site, saver, call):
    save = saver(site.database(), lambda db, n: db.execute(HARMLESS[n]))
    assert not call(save, range(len(HARMLESS)))


@pytest.mark.parametrize("standard", [True, False])
def test_random_text_is_judged_as_the_server_does(direct, standard):
    """The scanner flags exactly the statements that change the server's transaction ID."""
    choices, server = random.Random(7), direct.admin
    server.execute(f"SET standard_conforming_strings = {standard}")
    pieces = ["'", "E'", "\\", "''", '"', "$$", "$a$", "/*", "*/", "--", "\n", " ", ";", ";END;"]
    statements = ["COMMIT", "abort", "SELECT 1", *HARMLESS[:3]]
    verdicts = set()
    for _ in range(500):
        opening, closing = choices.choice([("'", "'"), ("E'", "'"), ("$a$", "$a$"), ("1/*", "*/")])
        inner = "".join(choices.choices(pieces, k=choices.randrange(4)))
        text = f"SELECT {opening}{inner}{closing};{choices.choice(statements)}".encode()
        before = server.execute("BEGIN; SELECT txid_current()")
        before.nextset()
        with suppress(psycopg.Error):  # Invalid text does not run.
            server.execute(text, prepare=False)
            has_ended = server.execute("SELECT txid_current()").fetchone() != before.fetchone()
            found = may_end_transaction(text) and ending_statement(text, standard_strings=standard)
            assert bool(found) == has_ended, text
            verdicts.add(has_ended)
        server.rollback()
    assert verdicts == {True, False}
