import os

import pytest
from harness.servers.certificates import self_signed
from harness.servers.postgresql import LOGICAL, postgresql_server

from conveyor_connectors.testing import Waiting

pytestmark = [pytest.mark.long, pytest.mark.servers]


def test_the_remedies_make_a_new_server_and_role_work(source_on):
    with postgresql_server(fsync="off", max_replication_slots=0) as server:
        db = source_on(server.uri)
        db.sql(
            'CREATE USER "Reader"; CREATE SCHEMA s; CREATE TABLE s.u (id int NOT NULL UNIQUE)',
            "INSERT INTO s.u VALUES (1); ALTER TABLE s.u ENABLE ROW LEVEL SECURITY",
        )
        config = {"url": db.url.replace("postgres@", "Reader@"), "tables": "s.u"}
        for _ in range(3):
            db.sql(*(one.remedy for one in db.check(**config) if one.status == "error"))
            server.stop()
            server.start()
        assert "error" not in {one.status for one in db.check(**config)}
        assert db.slot("true") is None
        reader = db.open(**config)
        reader.read(1)
        db.sql("UPDATE s.u SET id = 2")
        assert [row["id"] for row in reader.read(3).rows] == [1, 1, 2]


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        ("SELECT", "does not exist"),
        ("CREATE TABLE u (id int UNIQUE)", "no primary key"),
        ("CREATE TABLE u (id int PRIMARY KEY DEFERRABLE)", "deferrable"),
        ("CREATE UNLOGGED TABLE u (id int PRIMARY KEY)", "writes no WAL"),
        ("CREATE VIEW u AS TABLE t", "writes no WAL"),
        (
            "CREATE TABLE u (id int PRIMARY KEY) PARTITION BY LIST (id);"
            "CREATE TABLE u1 PARTITION OF u DEFAULT; ALTER TABLE u1 REPLICA IDENTITY NOTHING",
            "partition u1 has no replica identity",
        ),
    ],
)
def test_an_unsuitable_table_is_not_published(db, definition, reason):
    db.sql(definition)
    with pytest.raises(Waiting, match=reason):
        db.open(tables=["t", "u"]).read(1)
    assert not db.sql("TABLE pg_publication")
    assert db.slot("true") is None


def test_a_publication_that_omits_changes_is_rejected(db):
    db.sql("CREATE PUBLICATION p FOR ALL TABLES WITH (publish = 'insert')")
    with pytest.raises(Waiting, match="omits some operations"):
        db.open(publication="p").read(1)


def test_a_generated_column_is_emitted_or_reported(db):
    db.sql("ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * id) STORED, REPLICA IDENTITY FULL")
    db.sql("INSERT INTO t VALUES (1)")
    is_reported = any("twice" in one.message for one in db.check())
    reader = db.open()
    reader.read(1)
    db.sql("UPDATE t SET v = 'a'")
    assert [row.get("twice") for row in reader.read(2).rows] == [None if is_reported else 2] * 2


def test_replication_uses_tls_and_verifies_the_server(source_on, tmp_path):
    with postgresql_server(**LOGICAL, fsync="off") as server:
        db, (certificate, key) = source_on(server.uri), self_signed(server.data)
        os.chown(key, server.data.stat().st_uid, -1)
        key.chmod(0o600)
        settings = {"ssl_cert_file": certificate, "ssl_key_file": key, "ssl": "on"}
        db.sql(*(f"ALTER SYSTEM SET {name} = '{value}'" for name, value in settings.items()))
        server.stop()
        server.start()
        reader = db.streaming(ca=certificate.read_text())
        db.sql("INSERT INTO t SELECT n, repeat('x', 100000) FROM generate_series(1, 20) n")
        assert [len(row["v"]) for row in reader.read(20).rows] == [100_000] * 20
        assert db.slot("(SELECT ssl FROM pg_stat_ssl WHERE pid = active_pid)")
        with pytest.raises(Waiting, match="certificate verify failed"):
            db.open(ca=self_signed(tmp_path)[0].read_text()).read(1)


def test_check_names_a_slot_that_was_left_behind(db):
    db.sql("SELECT pg_create_logical_replication_slot('conveyor_old', 'pgoutput')")
    (found,) = [one for one in db.check() if one.subject == "slot conveyor_old"]
    db.sql(found.remedy)
    assert found.subject not in {one.subject for one in db.check()}
