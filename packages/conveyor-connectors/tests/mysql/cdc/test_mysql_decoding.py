from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_connectors.mysql.cdc.gtids import MariadbGtids, MysqlGtids
from conveyor_connectors.mysql.cdc.position import Position
from conveyor_connectors.mysql.cdc.statements import Effect, Statement
from conveyor_connectors.mysql.cdc.wire import Buffer, read_decimal
from conveyor_sdk import Reject
from conveyor_sdk.positions.position import OpaquePositions

few = settings(max_examples=30, deadline=None)
transactions = st.sets(st.tuples(st.integers(0, 2), st.integers(1, 12)))


@few
@given(transactions, transactions)
def test_gtid_sets_behave_like_sets(ours, theirs):
    def parsed(pairs):
        return MysqlGtids(",\n".join(f"{UUID(int=server)}:{n}" for server, n in pairs))

    assert MysqlGtids(str(parsed(ours))).count_beyond(parsed(theirs)) == len(ours - theirs)


def test_mariadb_keeps_the_last_transaction_of_each_domain():
    gtids = MariadbGtids("0-1-5,7-1-2,0-2-6")
    assert str(gtids) == "0-2-6,7-1-2"
    assert gtids.count_beyond(MariadbGtids("0-1-5")) == 3


def test_a_long_gtid_set_is_stored_in_the_journal():
    history = MysqlGtids(",".join(f"{UUID(int=n)}:1-1000" for n in range(100)))
    server = SimpleNamespace(gtids=MysqlGtids, visible=lambda: history, has_logged=lambda _: True)
    journal = {}
    position = Position(None, server, journal.setdefault, 200)
    for n in range(1001, 1100):
        history.add(f"{UUID(int=7)}:{n}")
        position.commit(f"{UUID(int=7)}:{n}")
    position.copied([1, "long" * 1000])
    resume = OpaquePositions().decode(OpaquePositions().encode(position.value()))
    assert str(Position(resume, server, journal.get, 0).gtids) == str(history)
    assert len(journal) == 2
    with pytest.raises(Reject, match="was lost"):
        Position(resume, server, {}.get, 0)


@few
@given(st.integers(1 - 10**14, 10**14 - 1))
def test_decimals_keep_their_digits(number):
    whole, fraction = divmod(abs(number), 10**4)
    stored = bytes([128 + whole // 10**9]) + (whole % 10**9).to_bytes(4) + fraction.to_bytes(2)
    stored = bytes(one ^ 255 * (number < 0) for one in stored)
    assert read_decimal(Buffer(stored), 14, 4) == f"{Decimal(number).scaleb(-4):f}"


@few
@given(st.text("a`'\"\\/*#-. \né", min_size=2))
def test_any_quoted_name_is_recognized(name):
    statement = Statement(f"/* ` */ TRUNCATE shop . `{name.replace('`', '``')}`", "other")
    assert statement.effect(("shop", name)) is Effect.REMOVAL
    assert Statement(name, "shop").effect(("shop", "t")) is Effect.NONE


STATEMENTS = {
    Effect.NONE: [
        "TRUNCATE other.t",
        "DROP TABLE other.t, u",
        "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS t",
        "ALTER TABLE u ADD t INT NOT NULL REFERENCES t (id)",
        "INSERT INTO checksums SELECT count(*) FROM t",
        "CREATE TRIGGER x AFTER INSERT ON u FOR EACH ROW DELETE FROM t",
    ],
    Effect.SCHEMA: [
        "ALTER TABLE t ADD c INT DEFAULT NULL COMMENT 'NOT NULL'",
        "/*!40000 ALTER TABLE `t` DISABLE KEYS */",
        "ALTER TABLE t ADD c TIMESTAMP(3) NULL",
        "ALTER TABLE t RENAME INDEX a TO b",
        "ALTER TABLE t DROP INDEX a, ADD INDEX a (b)",
    ],
    Effect.VALUES: [
        "-- why\nalter table shop.t add column c int not null",
        "SET STATEMENT lock_wait_timeout=1 FOR ALTER TABLE t ADD c TEXT DEFAULT 'x'",
        "ALTER TABLE t RENAME COLUMN a TO b",
        "ALTER TABLE t DROP c, ADD c INT",
        "ALTER TABLE t ADD c TIMESTAMP(3)",
    ],
    Effect.REMOVAL: [
        "RENAME TABLE t TO old, new TO t",
        "ALTER TABLE u EXCHANGE PARTITION p WITH TABLE t",
        "ALTER IGNORE TABLE t ADD UNIQUE (c)",
        "DROP DATABASE IF EXISTS shop",
    ],
    Effect.UNLOGGED: ["INSERT IGNORE INTO t(id) VALUES (1)", "UPDATE u, t SET c = 1"],
}


@pytest.mark.parametrize("effect", STATEMENTS)
def test_statements_are_classified(effect):
    for text in STATEMENTS[effect]:
        assert Statement(text, "shop").effect(("shop", "t")) is effect, text


@few
@given(st.text("a`',( é", min_size=2))
def test_altered_columns_are_recognized(name):
    altered = Statement(
        f"ALTER TABLE t DROP COLUMN IF EXISTS `{name.replace('`', '``')}`, DROP INDEX i, "
        "ADD (B DECIMAL(4,2), c INT), CHANGE d e INT, RENAME COLUMN f TO g, CHANGE h H INT",
        "shop",
    ).columns()
    assert (altered.added, altered.removed) == (set("bceg"), {name, "d", "f"})
    assert altered.modified == {"h"}


def test_only_changes_of_the_key_redefine_it():
    def redefines(clause, kind="integer"):
        return Statement(f"ALTER TABLE t {clause}", "shop").redefines_key({"Id": kind})

    for clause in ("MODIFY ID INT", "CHANGE old id INT", "DROP id", "ADD PRIMARY KEY (a)"):
        assert redefines(clause), clause
    for clause in ("MODIFY v INT AFTER id", "ADD INDEX id (id)", "CONVERT TO CHARSET ascii"):
        assert not redefines(clause), clause
    assert redefines("CONVERT TO CHARSET ascii", "text")


def test_the_largest_position_fits_and_keeps_retired_columns():
    history = MysqlGtids(",".join(f"{UUID(int=n)}:1-100" for n in range(7)))
    server = SimpleNamespace(gtids=MysqlGtids, visible=lambda: history, has_logged=lambda _: True)
    position = Position(None, server, {}.setdefault, 250)
    position.copied([1, "x" * 393])
    for n in range(1000):
        position.retire(3, f"c{n}")
    resume = OpaquePositions().decode(OpaquePositions().encode(position.value()))
    assert Position(resume, server, {}.get, 0).may_be_retired(3, "c7")
