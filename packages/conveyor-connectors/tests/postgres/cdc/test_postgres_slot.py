import mmap
import signal
from pathlib import Path

import psycopg
import pytest
from harness.servers.postgresql import LOGICAL, postgresql_server, version

from conveyor_connectors.testing import Stopped, Waiting
from conveyor_connectors.testing.background import wait_until

pytestmark = [pytest.mark.long, pytest.mark.servers]


def wait_for_status_messages(db, count):
    seen = set()
    time = "(SELECT reply_time FROM pg_stat_replication WHERE pid = active_pid)"
    wait_until(lambda: seen.add(db.slot(time)) or len(seen) > count, "status messages", 60)


def ids(result):
    return [row["id"] for row in result.rows if row]


def resident_bytes():
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE


def confirm_everything(db, reader):
    ((end,),) = db.sql("SELECT pg_current_wal_flush_lsn()")

    def is_confirmed():
        steps = len(reader.steps)
        db.sql("SELECT pg_logical_emit_message(true, 'another application', '')")
        reader.read_until(lambda _: len(reader.steps) > steps, "a new position")
        reader.commit()
        return db.slot(f"confirmed_flush_lsn >= '{end}'")

    wait_until(is_confirmed, "the slot to advance", 60)


def test_only_whole_committed_transactions_are_confirmed(db):
    reader = db.streaming()
    start = db.slot("confirmed_flush_lsn")
    db.sql("INSERT INTO t VALUES (1), (2)", "INSERT INTO t VALUES (3)")
    reader.read(3)
    wait_for_status_messages(db, 3)
    assert db.slot("confirmed_flush_lsn") == start
    inside = next(one.positions for one in reader.steps if one.rows == 1)
    reader.commit(inside)
    wait_until(lambda: db.slot("confirmed_flush_lsn") != start, "the confirmation", 60)
    assert [row["id"] for row in db.open(inside).read(2).rows] == [2, 3]


def operations(result):
    return [one.headers["conveyor-op"] for one in result.records]


@pytest.mark.parametrize("seek", [False, True])
def test_a_restart_before_the_first_commit_emits_the_deletes_since(db, seek):
    db.sql("INSERT INTO t VALUES (1), (2)")
    db.open(seek=seek).read(2)
    db.stop()
    db.sql("DELETE FROM t WHERE id = 1", "UPDATE t SET id = 3")
    result = db.open(seek=seek).read(3)
    assert (operations(result), ids(result)) == (["delete", "delete", "snapshot"], [1, 2, 3])


def test_a_stale_slot_does_not_overwrite_a_new_snapshot(db):
    db.streaming(publication="p")
    db.stop()
    db.sql(
        "INSERT INTO t VALUES (1, 'old'), (2, 'gone')",
        "ALTER PUBLICATION p DROP TABLE t",
        "DELETE FROM t WHERE id = 2; ALTER TABLE t ALTER v TYPE int USING length(v)",
        "ALTER PUBLICATION p ADD TABLE t",
    )
    reader = db.open(publication="p")
    reader.read(1)
    db.sql("INSERT INTO t VALUES (3, 0)")
    assert reader.read(2).rows == [{"id": 1, "v": 3}, {"id": 3, "v": 0}]


@pytest.mark.parametrize("change", ["TRUNCATE t", "DELETE FROM t; ALTER TABLE t RENAME id TO k"])
def test_a_stale_slot_with_unusable_deletes_must_be_dropped(db, change):
    db.streaming()
    db.stop()
    db.sql("INSERT INTO t VALUES (1)", change, "INSERT INTO t VALUES (2)")
    with pytest.raises(Waiting, match=f"Empty the copy.*pg_drop_replication_slot..{db.name}"):
        db.open().read(1)
    db.stop()
    db.sql(f"SELECT pg_drop_replication_slot('{db.name}')")
    assert operations(db.open().read(1)) == ["snapshot"]


def test_a_column_that_reuses_a_renamed_name_is_copied_again(db):
    db.sql("INSERT INTO t VALUES (1, 'a')")
    reader = db.open()
    reader.read(1)
    db.sql("ALTER TABLE t RENAME v TO w")
    reader = db.open(reader.read(2).positions)
    db.sql("INSERT INTO t VALUES (0, 'b')")
    reader.read_until(ids, "the stream")
    db.sql("ALTER TABLE t ADD v text")
    reader.read_until(lambda result: {"id": 1, "w": "a", "v": None} in result.rows, "a snapshot")


def test_a_type_change_during_an_interrupted_snapshot_is_not_undone(db):
    db.sql("INSERT INTO t VALUES (1, 'a'), (2, 'a')")
    positions = db.open().read(1).positions
    db.stop()
    db.sql("UPDATE t SET v = 'abc'", "ALTER TABLE t ALTER v TYPE int USING length(v)")
    assert [row["v"] for row in db.open(positions).read(6).rows] == [3, 3, "abc", "abc", 3, 3]


def test_a_column_that_reuses_a_dropped_name_is_copied_again(db):
    db.sql("ALTER TABLE t ADD c int DEFAULT 7", "INSERT INTO t VALUES (1)", "ALTER TABLE t DROP c")
    reader = db.open()
    reader.read_until(ids, "the snapshot")
    db.sql("ALTER TABLE t ADD c int")
    reader.read_until(lambda result: len(ids(result)) == 2, "another snapshot")
    assert reader.result.rows[-1]["c"] is None


def test_the_slot_advances_while_the_tables_are_idle(db):
    reader = db.streaming()
    db.sql("CREATE TABLE other AS SELECT generate_series(1, 1000)")
    confirm_everything(db, reader)
    assert not reader.result.rows


def test_heartbeats_are_written(db):
    db.sql("SELECT pg_create_logical_replication_slot('observer', 'test_decoding')")
    db.streaming(heartbeat="1s")
    changes = "SELECT data FROM pg_logical_slot_get_changes('observer', NULL, NULL)"
    wait_until(lambda: "content:heartbeat" in str(db.sql(changes)), "a heartbeat", 60)


def test_status_messages_continue_without_credit(db):
    reader = db.streaming()
    db.sql("INSERT INTO t SELECT generate_series(1, 20000)")
    reader.read(1)
    wait_for_status_messages(db, 5)
    assert [row["id"] for row in reader.read(20000).rows] == list(range(1, 20001))


def test_backpressure_does_not_block_the_servers_shutdown(source_on):
    with postgresql_server(**LOGICAL, fsync="off") as server:
        db = source_on(server.uri)
        reader = db.streaming()
        db.sql("INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, 30000) n")
        reader.read(1)
        server.stop(signal.SIGINT)
        assert "database system is shut down" in server.log.read_text()
        with pytest.raises(Waiting):
            reader.read(30000)


def test_a_slot_that_is_older_than_the_publication_works(db):
    db.sql(f"SELECT pg_create_logical_replication_slot('{db.name}', 'pgoutput')")
    db.sql("INSERT INTO t VALUES (1)")
    reader = db.open()
    reader.read(1)
    db.sql("INSERT INTO t VALUES (2)")
    assert [row["id"] for row in reader.read(2).rows] == [1, 2]


def test_a_new_owner_takes_the_slot_from_a_frozen_one(db):
    old = db.streaming()
    wait_for_status_messages(db, 2)
    new = db.stage.open(old.result.positions)
    db.sql("INSERT INTO t VALUES (1)")
    assert new.read(1).rows == [{"id": 1, "v": None}]


@pytest.mark.parametrize("reason", ["does not exist", "was recreated"])
def test_a_dropped_slot_stops_the_source_until_a_seek(db, reason):
    positions = db.streaming().result.positions
    db.stop()
    db.sql(f"SELECT pg_drop_replication_slot('{db.name}')", "INSERT INTO t VALUES (1)")
    if reason == "was recreated":
        db.sql(f"SELECT pg_create_logical_replication_slot('{db.name}', 'pgoutput')")
    with pytest.raises(Stopped, match=f"{reason}.*conveyor seek"):
        db.open(positions).read(1)
    assert db.open(seek=True).read(1).rows == [{"id": 1, "v": None}]


def test_an_invalidated_slot_and_another_cluster_stop_the_source(source_on, db):
    with postgresql_server(**LOGICAL, max_slot_wal_keep_size="1MB", fsync="off") as server:
        own = source_on(server.uri)
        positions = own.streaming().result.positions
        own.stop()
        for number in range(3):
            own.sql(f"INSERT INTO t VALUES ({number})", "SELECT pg_switch_wal()", "CHECKPOINT")
        with pytest.raises(Stopped, match="was invalidated"):
            own.open(positions).read(1)
        assert len(own.open(seek=True).read(3).rows) == 3
    with pytest.raises(Stopped, match="another PostgreSQL cluster"):
        db.open(positions).read(1)


def test_resumes_on_a_promoted_standby_unless_it_has_read_lost_changes(source_on):
    if int(version().split(".")[0]) < 17:
        with postgresql_server(**LOGICAL) as old:
            assert "needs PostgreSQL 17" in source_on(old.uri).check(failover=True)[0].message
        return
    settings = {**LOGICAL, "fsync": "off", "hot_standby_feedback": "on"}
    with postgresql_server(**settings) as primary:
        db = source_on(primary.uri)
        with postgresql_server(
            standby_of=primary, sync_replication_slots="on", **settings
        ) as standby:
            reader = db.streaming(failover=True)
            url = db.url.replace(f":{primary.port}/", f":{standby.port}/")

            def on_standby(statement):
                with psycopg.connect(url, autocommit=True) as connection:
                    return connection.execute(statement).fetchall()

            def is_synchronized():
                db.sql("CHECKPOINT")
                confirm_everything(db, reader)
                return on_standby("SELECT 1 FROM pg_replication_slots WHERE NOT temporary")

            wait_until(is_synchronized, "the standby's slot", 60)
            shared = dict(reader.result.positions)
            db.sql("INSERT INTO t VALUES (1, 'replicated')")
            wait_until(lambda: on_standby("TABLE t"), "the standby", 60)
            on_standby("SELECT pg_promote()")
            db.sql("INSERT INTO t VALUES (2, 'lost')")
            ahead = reader.read(2).positions
            primary.stop()
            db.url = url
            db.sql("INSERT INTO t VALUES (3, 'new')")
            resumed = db.open(shared, failover=True).read(2)
            assert [row["v"] for row in resumed.rows] == ["replicated", "new"]
            with pytest.raises(Stopped, match="was promoted"):
                db.open(ahead, failover=True).read(1)


@pytest.mark.timeout(900)
def test_a_transaction_of_a_million_rows_passes_in_flat_memory(db):
    reader, sizes = db.streaming(), []
    before = resident_bytes()
    db.sql("INSERT INTO t SELECT n, repeat('x', 100) FROM generate_series(1, 1000000) n")
    for part in range(1, 101):
        result = reader.read(10_000)
        assert result.rows[-1]["id"] == part * 10_000
        del result.rows[:], result.records[:], reader.steps[:]
        sizes.append(resident_bytes())
    assert max(sizes) - before < 100 << 20
