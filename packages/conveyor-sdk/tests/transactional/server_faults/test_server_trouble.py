"""PostgreSQL faults make records wait; only errors in their content use attempts."""

import errno
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from time import sleep

import psycopg
import pytest
from harness.servers.pgbouncer import pgbouncer
from harness.servers.postgresql import postgresql_server
from harness.staged_files import StagedFiles

from conveyor_sdk import Partial, Reject, sink, transform
from conveyor_sdk.databases import PostgresDatabase, SqliteDatabase, TwoPhaseDatabase
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.state import State

BOTH_WAIT = {1: "BUSY", 2: "BUSY"}
TROUBLE = [
    "disk_full",
    "out_of_memory",
    "too_many_connections",
    "deadlock_detected",
    "serialization_failure",
    "lock_not_available",
    "query_canceled",
    "admin_shutdown",
    "cannot_connect_now",
    "read_only_sql_transaction",
    "insufficient_privilege",
    "io_error",
    "data_corrupted",
    "connection_failure",
    "sequence_generator_limit_exceeded",
]


def fail(db, condition="disk_full"):
    db.execute(f"DO $$ BEGIN RAISE {condition}; END $$")


def time_out(db):
    db.execute("SET LOCAL statement_timeout = 20; SELECT pg_sleep(60)")


def wait_for(connection, query):
    while not connection.execute(query).fetchone():
        sleep(0.01)


@pytest.mark.parametrize(
    ("error", "kind"), [(KeyError("total"), "RETRY"), (Reject("no total"), "REJECT")]
)
def test_an_exception_inside_copy_is_the_fault_of_its_record(direct, call, error, kind):
    """An exception in COPY fails its record, though the server reports a timeout's code."""

    @sink(database=direct.database())
    def save(n: int, db):
        with db.cursor().copy("COPY numbers FROM STDIN") as copy:
            copy.write_row([n])
            if n == 2:
                raise error

    failures = call(save, [1, 2, 3])
    assert (failures, direct.numbers) == ({2: kind}, [1, 3])
    assert "total" in failures.reasons


def test_a_binary_value_of_the_wrong_width_is_the_fault_of_its_record(direct, call):
    """A wrong binary width fails its record, though the server reports a protocol error."""

    @sink(database=direct.database())
    def save(n: int, db):
        with db.cursor().copy("COPY numbers FROM STDIN (FORMAT binary)") as copy:
            copy.set_types(["int2" if n == 2 else "int4"])
            copy.write_row([n])

    assert (call(save, [1, 2, 3]), direct.numbers) == ({2: "RETRY"}, [1, 3])


def test_each_kind_of_trouble_waits_with_its_cause(site, saver, call):
    database = site.database()
    for condition in TROUBLE:
        failures = call(saver(database, lambda db, n, c=condition: fail(db, c)), [1, 2])
        assert failures == BOTH_WAIT, condition
        assert condition in failures.reasons
    assert not call(saver(database), [1, 2])
    assert site.numbers == [1, 2]


def test_a_records_content_uses_its_attempts_and_spares_the_others(direct, saver, call):
    direct.admin.execute(
        f"""CREATE ROLE {direct.role} LOGIN; GRANT ALL ON SCHEMA public TO {direct.role};
        CREATE TABLE texts (t text PRIMARY KEY); CREATE TABLE secured (n int);
        ALTER TABLE secured ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON secured USING (n > 0);
        GRANT ALL ON ALL TABLES IN SCHEMA public TO {direct.role}"""
    )
    statements = {
        1: ("INSERT INTO texts VALUES (NULL)", None),
        2: ("SELECT 'x'::int", None),
        3: ("INSERT INTO secured VALUES (-1)", None),
        4: (
            "INSERT INTO texts SELECT string_agg(md5(n::text), '') FROM generate_series(1, 999) n",
            None,
        ),
        5: ("SELECT %s", ["\0"]),
        6: ("VALUES " + ",".join(["(%s)"] * 65_536), [1] * 65_536),
        7: ("SELECT 1", None),
    }
    save = saver(direct.database(direct.role), lambda db, n: db.execute(*statements[n]))
    assert call(save, list(statements)) == dict.fromkeys(range(1, 7), "RETRY")
    assert direct.numbers == [7]


@pytest.mark.parametrize("setting", ["lock_timeout", "statement_timeout"])
def test_a_migration_holds_the_table(site, saver, call, setting):
    limit = ["20"]
    save = saver(site.database(), lambda db, n: db.execute(f"SET LOCAL {setting} = {limit[0]}"))
    migration = site.connect()
    migration.execute("LOCK TABLE numbers")
    failures = call(save, [1, 2])
    assert failures == BOTH_WAIT
    assert setting.replace("_", " ") in failures.reasons
    migration.commit()
    limit[0] = "0"
    assert not call(save, [1, 2])
    assert site.numbers == [1, 2]


def test_a_migration_changes_the_result_of_a_prepared_statement(direct, saver, call):
    save = saver(direct.database(), lambda db, n: db.execute("TABLE numbers", prepare=True))
    assert not call(save, [1])
    direct.admin.execute("ALTER TABLE numbers ADD COLUMN added text")
    assert call(save, [2]) == {2: "BUSY"}
    assert not call(save, [2])


def test_the_victim_of_a_deadlock_waits(site, saver, call):
    other = site.connect()
    other.execute("SET deadlock_timeout = '1h'; SELECT pg_advisory_xact_lock(2)")
    with ThreadPoolExecutor(1) as pool:

        def deadlock(db, n):
            db.execute("SET LOCAL deadlock_timeout = 10; SELECT pg_advisory_xact_lock(1)")
            pool.submit(other.execute, "SELECT pg_advisory_xact_lock(1)")
            wait_for(site.admin, "SELECT 1 FROM pg_locks WHERE NOT granted")
            db.execute("SELECT pg_advisory_xact_lock(2)")

        failures = call(saver(site.database(), deadlock), [1])
    assert failures == {1: "BUSY"}
    assert "deadlock detected" in failures.reasons


def wraps(db, trouble):
    try:
        trouble(db)
    except psycopg.Error as error:
        raise RuntimeError("cannot save") from error


def rejects(db, trouble):
    try:
        with db.transaction():
            trouble(db)
    except psycopg.Error as error:
        reason = str(error)
    raise Reject(reason)


def swallows(db, trouble):
    with suppress(psycopg.Error):
        trouble(db)


def terminate(db):
    db.execute("SELECT pg_terminate_backend(pg_backend_pid())")


@pytest.mark.parametrize("trouble", [fail, terminate])
def test_a_handler_cannot_hide_trouble(site, call, trouble):
    database, hides = site.database(), [None]

    @sink(database=database)
    def save(n: int, db):
        db.execute("INSERT INTO numbers VALUES (%s)", (n,))
        if n == 2 and hides[0]:
            hides[0](db, trouble)

    @transform(database=database)
    def count(n: int, state: State, db) -> None:
        counts = state.values()
        counts["all"] = totals[n] = counts.get("all", 0) + 1
        if n == 2 and hides[0]:
            hides[0](db, trouble)

    totals = {}
    for hides[0] in (lambda db, trouble: trouble(db), wraps, rejects, swallows):
        for service in (save, count):
            failures = call(service, [1, 2, 3])
            assert 2 in failures
            assert set(failures.values()) == {"BUSY"}, (hides, service.name)
    hides[0] = None
    assert not call(save, [1, 2, 3])
    assert not call(count, [1, 2, 3])
    assert (site.numbers, totals) == ([1, 2, 3], {1: 1, 2: 2, 3: 3})


@pytest.mark.parametrize("declare", [sink, transform])
def test_a_swallowed_content_error_fails_only_its_record(direct, call, declare):
    @declare(database=direct.database())
    def save(n: int, db) -> None:
        with suppress(psycopg.errors.UniqueViolation):
            db.execute("INSERT INTO numbers VALUES (%s)", (n % 10,))

    failures = call(save, [1, 11, 2])
    assert failures == {11: "RETRY"}
    assert "duplicate key" in failures.reasons
    assert direct.numbers == [1, 2]


def test_a_handler_may_recover_in_a_savepoint(direct, saver, call):
    def recover(db, n):
        with suppress(psycopg.errors.LockNotAvailable), db.transaction():
            fail(db, "lock_not_available")

    assert not call(saver(direct.database(), recover), [1])
    assert direct.numbers == [1]


def test_partial_failures_from_trouble_wait(direct, call):
    @sink(database=direct.database())
    def save(numbers: list[int], db):
        db.execute("INSERT INTO numbers VALUES (1)")
        try:
            with db.transaction():
                fail(db)
        except psycopg.Error as error:
            raise Partial({1: Reject(str(error))}) from None

    assert call(save, [1, 2]) == {2: "BUSY"}
    assert direct.numbers == [1]


def slow_service(declare, database, is_batch, on_timeout=lambda: None):
    """Return a service whose statement always times out for 3."""

    def one(n: int, db) -> None:
        db.execute("INSERT INTO numbers VALUES (%s)", (n,))
        if n == 3:
            on_timeout()
            time_out(db)

    def many(numbers: list[int], db):
        for n in numbers:
            one(n, db)
        return [None] * len(numbers)

    return declare(database=database)(many if is_batch else one)


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("declare", [sink, transform])
def test_a_record_that_always_times_out_waits_alone(direct, call, declare, is_batch):
    failures = call(slow_service(declare, direct.database(), is_batch), [1, 2, 3, 4, 5])
    assert failures == {3: "BUSY"}
    assert "statement timeout" in failures.reasons
    assert direct.numbers == [1, 2, 4, 5]


@pytest.mark.parametrize("declare", [sink, transform])
def test_without_time_to_isolate_it_the_batch_is_redelivered_in_halves(direct, call, declare):
    over = threading.Event()
    service = slow_service(declare, direct.database(), True, over.set)
    failures = call(service, [1, 2, 3, 4], CallTime(3600, over.is_set))
    assert failures == {1: "BUSY", 2: "BUSY", 3: "NOT_BEGUN", 4: "NOT_BEGUN"}
    assert direct.numbers == []


def test_halving_keeps_the_order_of_a_key(direct, call):
    save = slow_service(sink, direct.database(), True)
    failures = call(save, [3, 1, 2, 4, 5, 6], turns=[7, 8, 7, 8, 8, 7])
    assert failures == dict.fromkeys([3, 2, 6], "BUSY")
    assert direct.numbers == [1, 4, 5]


def test_a_content_error_beside_a_timeout_uses_its_attempt(direct, call):
    direct.admin.execute("INSERT INTO numbers VALUES (4)")
    service = slow_service(transform, direct.database(), True)
    assert call(service, [3, 4, 5]) == {3: "BUSY", 4: "RETRY"}


def test_a_locked_state_table(site, call):
    @transform(database=site.database(lock_timeout=50))
    def count(n: int, state: State) -> None:
        counts = state.values()
        counts["all"] = totals[n] = counts.get("all", 0) + 1

    totals = {}
    assert not call(count, [0])
    migration = site.connect()
    migration.execute("LOCK TABLE conveyor_state")
    assert call(count, [1, 2]) == BOTH_WAIT
    migration.commit()
    assert not call(count, [1, 2])
    assert totals[2] == 3


def test_a_dropped_deduplication_table_is_created_again(direct, saver, call):
    save = saver(direct.database())
    assert not call(save, [1])
    direct.admin.execute("DROP TABLE conveyor_written")
    assert call(save, [2]) == {2: "BUSY"}
    assert not call(save, [2])


def test_too_many_connections(direct, saver, call):
    role = direct.role
    direct.admin.execute(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT 0")
    failures = call(saver(direct.database(role)), [1, 2])
    assert failures == BOTH_WAIT
    assert "too many connections" in failures.reasons


def test_an_invalid_connection_string_waits_and_hides_the_password(saver, call):
    failures = call(saver(PostgresDatabase("postgresql://app:se%cret@127.0.0.1/d")), [1, 2])
    assert failures == BOTH_WAIT
    assert "cret" not in failures.reasons


@pytest.mark.long
@pytest.mark.servers
@pytest.mark.parametrize("is_pooled", [False, pytest.param(True, marks=pytest.mark.long)])
def test_shutdown_standby_and_promotion(saver, call, is_pooled):
    with postgresql_server() as server, ExitStack() as stack:
        with psycopg.connect(server.uri) as admin:
            admin.execute("CREATE TABLE numbers (n int)")
        pool = pgbouncer(server.uri, server_login_retry=0, query_wait_timeout=1)
        uri = stack.enter_context(pool) if is_pooled else server.uri
        database = stack.enter_context(closing(PostgresDatabase(uri)))
        stopping = saver(database, lambda db, n: n == 2 and server.stop(signal.SIGINT))
        assert call(stopping, [1, 2]) == BOTH_WAIT
        save = saver(database)
        assert call(save, [1, 2]) == BOTH_WAIT
        (server.data / "standby.signal").touch()
        server.start()
        while "standby" not in (failures := call(save, [1, 2])).reasons:
            assert failures == BOTH_WAIT
        assert failures == BOTH_WAIT
        with psycopg.connect(server.uri, autocommit=True) as admin:
            admin.execute("SELECT pg_promote()")
            while failures := call(save, [1, 2]):
                assert failures == BOTH_WAIT
            assert admin.execute("TABLE numbers").fetchall() == [(1,), (2,)]


@pytest.mark.servers
@pytest.mark.long
def test_of_several_hosts_the_writable_one_is_used(direct, saver, call):
    with postgresql_server(default_transaction_read_only="on") as demoted:
        with psycopg.connect(demoted.uri, autocommit=True) as admin:
            admin.execute("SET default_transaction_read_only = off")
            admin.execute(f"CREATE DATABASE {direct.name}")
        uri = direct.uri.replace("@", f"@127.0.0.1:{demoted.port},")
        with closing(PostgresDatabase(uri)) as database:
            assert not call(saver(database), [1])
    assert direct.numbers == [1]


@pytest.mark.long
@pytest.mark.servers
def test_a_disk_that_is_really_full(saver, call):
    with postgresql_server() as server, psycopg.connect(server.uri, autocommit=True) as admin:
        disk, owner = server.data.parent / "disk", server.data.stat().st_uid
        disk.mkdir()
        mount = ["mount", "-t", "tmpfs", "-o", f"size=1m,uid={owner},mode=700", "tmpfs", disk]
        if subprocess.run(mount, check=False, capture_output=True).returncode:
            pytest.skip("mounting a small file system needs root")
        try:
            admin.execute(f"CREATE TABLESPACE small LOCATION '{disk}'")
            admin.execute("CREATE TABLE numbers (n int) TABLESPACE small")
            with suppress(OSError):
                (disk / "filler").write_bytes(bytes(2**21))
            with closing(PostgresDatabase(server.uri)) as database:
                failures = call(saver(database), [1, 2])
                assert failures == BOTH_WAIT
                assert "No space left" in failures.reasons
                (disk / "filler").unlink()
                assert not call(saver(database), [1, 2])
            assert admin.execute("TABLE numbers").fetchall() == [(1,), (2,)]
        finally:
            subprocess.run(["umount", "--lazy", disk], check=True)


def test_trouble_in_a_two_phase_target(direct, tmp_path, call):
    def throw(error):
        raise error

    class Target(StagedFiles):
        def prepare(self, token, rows):
            harm()
            super().prepare(token, rows)

    decisions = SqliteDatabase(tmp_path / "decisions.sqlite")

    @sink(database=TwoPhaseDatabase("files", Target(tmp_path / "files"), decisions))
    def export(n: int, db):
        db.write(str(n))

    for harm, kind in [  # noqa: B007 - `prepare` calls it
        (lambda: wraps(direct.admin, fail), "BUSY"),
        (lambda: throw(OSError(errno.ENOSPC, "No space left on device")), "BUSY"),
        (lambda: throw(ConnectionResetError()), "BUSY"),
        (lambda: throw(OSError(errno.ENAMETOOLONG, "File name too long")), "RETRY"),
        (lambda: direct.admin.execute("SELECT 'x'::int"), "RETRY"),
    ]:
        assert call(export, [1]) == {1: kind}
    decisions.close()
