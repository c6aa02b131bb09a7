"""The crash matrix's counting and failpoints detect deliberately injected problems."""

from __future__ import annotations

import os
import socket
import sqlite3
from itertools import product
from pathlib import Path

import pytest
from harness.crash.__main__ import run_all
from harness.crash.account import (
    FILE,
    TABLE,
    Account,
    SinkFile,
    SourceFile,
    counted,
    make_record,
    make_table,
    missing_ranks,
    ranked,
    stamped,
    write_rows,
)
from harness.crash.cases import Servers
from harness.crash.concurrent_reader import ConcurrentReader
from harness.crash.failpoints import HARMS, PROCESS_HARMS, Failpoint
from harness.crash.matrix import CASES, NAMED, QUICK, TARGETS
from harness.crash.steps import STEPS

from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State


def test_what_is_lost_doubled_or_invented_is_counted_exactly(tmp_path: Path) -> None:
    """Counts cover all sink processes, and corrupt or unknown records count as phantoms."""
    first, second = SinkFile(tmp_path / "sink-1", 5), SinkFile(tmp_path / "sink-2", 5)
    first.write([make_record("a", number) for number in range(5)])
    first.write([make_record("b", number) for number in (0, 1, 3)])
    second.write([make_record("b", number) for number in (3, 4, 3)])
    second.write([make_record("b", 5), make_record("a", 1)[:-1] + b"?"])
    balance = Account(tmp_path, 5).balance()
    assert balance == (1, [("b", 3), ("b", 3)], 2)


def test_rows_of_a_table_are_counted_like_writes(tmp_path: Path) -> None:
    """Uncommitted rows and incomplete lines are not counted."""
    make_table(tmp_path)
    with sqlite3.connect(tmp_path / TABLE) as table:
        write_rows([make_record("a", number) for number in (0, 1, 1)], table)
        write_rows([make_record("b", 9)], table)
    write_rows([make_record("a", 2)], table)
    assert Account(tmp_path, 3).balance() == (4, [("a", 1)], 1)
    (tmp_path / "files").mkdir()
    lines = [make_record("a", 2).hex(), make_record("a", 2).hex(), make_record("b", 0).hex()[:99]]
    (tmp_path / "files" / FILE).write_text("\n".join(lines))
    assert Account(tmp_path, 3).balance() == (3, [("a", 1), ("a", 2)], 1)
    table.close()


def test_a_record_that_is_counted_twice_leaves_a_gap(tmp_path: Path) -> None:
    """Double counting in the state is detected even if each record is written once."""
    database = SqliteDatabase(tmp_path / "state.sqlite")
    records = [make_record(partition, number) for number in range(3) for partition in "ab"]
    with database.transaction() as transaction:
        state = State(transaction, "stage")
        first, again = ranked(records, state), ranked(records[:1], state)
        state.leave()
    assert missing_ranks(stamped(first), 3) == 0
    assert missing_ranks(stamped([*again, *first[1:]]), 3) == 1
    assert counted(database) == {"a": 4, "b": 3}


def test_a_reader_misses_rows_of_an_abandoned_transaction() -> None:
    """The reader detects rolled-back rows even if the records are rewritten before its next
    poll.
    """
    one, other = (make_record("a", number) + bytes(4) for number in (0, 1))
    reader, kept = ConcurrentReader(2), stamped([one])
    reader.see(kept)
    reader.see([*kept, *stamped([other])])
    assert (len(reader.gone), reader.twice, reader.midway) == (0, 0, 2)
    reader.see([*kept, *stamped([other])])
    assert (len(reader.gone), reader.twice) == (1, 0)
    reader.see([*kept, *stamped([one])])
    assert reader.twice == 1


def test_an_account_without_any_writer_has_lost_everything(tmp_path: Path) -> None:
    assert Account(tmp_path, 5).balance().lost == 10


def test_new_records_are_those_that_had_not_been_read(tmp_path: Path) -> None:
    """A record is new only if no source process had read it."""
    first, second = SourceFile(tmp_path / "source-1"), SourceFile(tmp_path / "source-2")
    first.note("a", 3)
    second.note("a", 2)
    account, sink = Account(tmp_path, 5), SinkFile(tmp_path / "sink-1", 5)
    ends = account.read_to()
    assert ends == {"a": 3, "b": 0}
    sink.write([make_record("a", 2)])
    assert not account.wrote_beyond(ends)
    sink.write([make_record("a", 3)])
    assert account.wrote_beyond(ends)


def test_a_failpoint_harms_once_and_at_its_hit(tmp_path: Path) -> None:
    """A failpoint triggers only once, and a cut closes connections but not listeners."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        client = socket.create_connection(("127.0.0.1", port))
        server, _ = listener.accept()
        one, other = (
            Failpoint("send", "after", "cut", 2, tmp_path / "harmed", victim_port=port)
            for _ in range(2)
        )
        with client, server:
            for moment in ("before", "after"):
                one.reach("send", moment)
            assert one.harmed() is None
            one.reach("send", "after")
            harmed = one.harmed()
            assert harmed is not None
            assert server.recv(1) == b""
        with socket.create_connection(("127.0.0.1", port)) as again:
            other.reach("send", "after")
            other.reach("send", "after")
            assert other.harmed() == harmed
            server, _ = listener.accept()
            with server:
                again.sendall(b"!")
                assert server.recv(1) == b"!"


def test_a_cut_reaches_the_unix_socket_that_carries_the_records(tmp_path: Path) -> None:
    """A cut closes Unix sockets to the victim only, and spares event loops' socket pairs."""
    name = f"\0crash-account-{os.getpid()}"
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client:
        listener.bind(name)
        listener.listen()
        client.connect(name)
        server, _ = listener.accept()
        server.settimeout(5)
        one, other = socket.socketpair()
        with server, one, other:
            for victim in (os.getppid(), os.getpid()):
                client.sendall(b"!")
                assert server.recv(1) == b"!", "another process was the victim"
                mark = tmp_path / f"harmed-{victim}"
                Failpoint("answer", "after", "cut", 1, mark, victim, 1).reach("answer", "after")
            assert server.recv(1) == b""
            one.sendall(b"!")
            assert other.recv(1) == b"!"


def test_the_quick_matrix_has_every_step_and_every_harm() -> None:
    """The quick subset covers every step and fault, and each process fault on every destination."""
    assert (len(CASES), len(NAMED), len(set(QUICK))) == (748, 748, 30)
    assert sum(case.exactly_once for case in QUICK if case.harm != "power") >= 20
    assert {(case.harm, case.target) for case in QUICK} >= set(product(PROCESS_HARMS, TARGETS))
    assert {case.step for case in QUICK} == set(STEPS)
    assert {case.harm for case in QUICK} == set(HARMS)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("name", "flaw", "verdict"),
    [
        ("seal-after-kill-table", "forgetful-sink", "records were duplicated"),
        ("keep-after-kill-table", "forgetful-transform", "the state has miscounted"),
        ("prepare-after-kill-two-phase", "hasty-target", "rows that were rolled back"),
        ("seal-after-power-table", "careless-sink", "records lost"),
        ("keep-after-power-table", "careless-transform", "the state has miscounted"),
        ("hear-before-kill-table-cuts", "forgetful-reader", "records were duplicated"),
    ],
)
@pytest.mark.processes
async def test_a_service_that_breaks_the_promise_is_caught(
    name: str, flaw: str, verdict: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A case that normally passes fails when a service has a deliberate flaw."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent))  # for the fork server
    (outcome,) = await run_all([NAMED[name]._replace(flaw=flaw)], tmp_path, Servers())
    if outcome.skipped:
        pytest.skip(outcome.skipped)
    assert verdict in outcome.problem
