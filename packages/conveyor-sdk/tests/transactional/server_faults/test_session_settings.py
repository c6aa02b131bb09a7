"""Durability, keepalives and timeouts of a connection to PostgreSQL."""

import socket
from contextlib import closing
from time import sleep

import psycopg
import pytest

from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.destinations.postgresql import database as postgresql
from conveyor_sdk.handlers.calls.call_time import CallTime

IDLE = "idle_in_transaction_session_timeout"


def show(db, name):
    return db.execute("SELECT current_setting(%s)", (name,)).fetchone()[0]


@pytest.mark.long
@pytest.mark.parametrize(
    ("configured", "used"), [("off", "on"), ("local", "local"), ("remote_apply", "remote_apply")]
)
def test_commits_are_synchronous(site, saver, call, configured, used):
    seen = []
    database = site.database(synchronous_commit=configured)
    save = saver(database, lambda db, n: seen.append(show(db, "synchronous_commit")))
    assert not call(save, [1])
    assert not call(save, [2])
    assert seen == [used, used]


def test_a_handler_cannot_make_the_commit_asynchronous(direct, saver, call):
    direct.admin.execute(
        """CREATE TABLE seen (setting text);
        CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON numbers
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION see()"""
    )
    save = saver(direct.database(), lambda db, n: db.execute("SET synchronous_commit = off"))
    assert not call(save, [1])
    assert direct.admin.execute("TABLE seen").fetchall() == [("on",)]


def test_no_setting_leaks_to_other_clients(site, saver, call):
    site.admin.execute(f"ALTER DATABASE {site.name} SET synchronous_commit = off")
    uri, names = site.address(), ["synchronous_commit", IDLE, "tcp_keepalives_idle"]
    with psycopg.connect(uri, autocommit=True) as other, closing(PostgresDatabase(uri)) as database:
        before = [show(other, name) for name in names]
        assert not call(saver(database), [1])
        assert [show(other, name) for name in names] == before


def test_both_ends_send_keepalives(direct):
    with direct.database().transaction() as transaction:
        db = transaction.connection
        names = ["tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_user_timeout"]
        assert [show(db, name) for name in names] == ["10", "5", "30000"]
        with socket.fromfd(db.fileno(), socket.AF_INET, socket.SOCK_STREAM) as client:
            options = [socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_USER_TIMEOUT]
            assert [client.getsockopt(socket.IPPROTO_TCP, one) for one in options] == [10, 5, 30000]


def test_configured_values_win(direct):
    direct.uri += "?keepalives_idle=77&connect_timeout=33"
    with direct.database(tcp_keepalives_idle=99, **{IDLE: "1h"}).transaction() as transaction:
        db = transaction.connection
        assert (show(db, "tcp_keepalives_idle"), show(db, IDLE)) == ("99", "1h")
        parameters = db.info.get_parameters()
        assert (parameters["keepalives_idle"], parameters["connect_timeout"]) == ("77", "33")


def test_the_idle_timeout_follows_the_stages_timeout(site, saver, call):
    seen = []
    save = saver(site.database(), lambda db, n: seen.append(show(db, IDLE)))
    assert not call(save, [1], CallTime(30))
    assert not call(save, [2], CallTime(600))
    assert seen == ["2min", "40min"]


@pytest.mark.long
def test_a_frozen_process_loses_the_stages_lock(site, saver, call, monkeypatch):
    monkeypatch.setattr(postgresql, "IDLE_S_MIN", 1)
    locks = "SELECT 1 FROM pg_locks JOIN pg_database ON oid = database WHERE datname = %s"
    locks += " AND locktype = 'advisory'"

    def freeze(db, n):
        db.execute("SELECT pg_advisory_xact_lock(1)")
        while site.admin.execute(locks, (site.name,)).fetchone():
            sleep(0.02)

    assert call(saver(site.database(), freeze), [1]) == {1: "BUSY"}
    assert site.numbers == []
