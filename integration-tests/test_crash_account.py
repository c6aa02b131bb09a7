"""The crash matrix believes its account and its failpoints: both are held to planted trouble."""

from __future__ import annotations

import os
import socket
import sqlite3
from pathlib import Path

from harness.crash.account import (
    FILE,
    TABLE,
    Account,
    SinkFile,
    SourceFile,
    make_record,
    make_table,
    write_rows,
)
from harness.crash.cases import CASES, QUICK
from harness.crash.failpoints import HARMS, Failpoint
from harness.crash.steps import STEPS


def test_what_is_lost_doubled_or_invented_is_counted_exactly(tmp_path: Path) -> None:
    """Over all sink processes together; a damaged record and one of nobody are phantoms."""
    first, second = SinkFile(tmp_path / "sink-1", 5), SinkFile(tmp_path / "sink-2", 5)
    first.write([make_record("a", number) for number in range(5)])
    first.write([make_record("b", number) for number in (0, 1, 3)])
    second.write([make_record("b", number) for number in (3, 4, 3)])
    second.write([make_record("b", 5), make_record("a", 1)[:-1] + b"?"])
    balance = Account(tmp_path, 5).balance()
    assert balance == (1, [("b", 3), ("b", 3)], 2)


def test_rows_of_a_table_are_counted_like_writes(tmp_path: Path) -> None:
    """Those that were not committed are not there, and neither is half a line of a file."""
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


def test_an_account_without_any_writer_has_lost_everything(tmp_path: Path) -> None:
    """And not nothing."""
    assert Account(tmp_path, 5).balance().lost == 10


def test_new_records_are_those_that_had_not_been_read(tmp_path: Path) -> None:
    """By any of the source processes."""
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
    """Whoever else reaches it later is spared; listeners survive a cut, connections do not."""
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
    """To the victim's process and no other; the pairs by which event loops wake up are spared."""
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
    """Twenty-one of five hundred and four: every step, and every harm to every target."""
    assert (len(CASES), len(QUICK)) == (504, 21)
    assert len(set(QUICK)) == len(QUICK)
    assert {(case.harm, case.target) for case in QUICK} == {
        (case.harm, case.target) for case in CASES
    }
    assert {case.step for case in QUICK} == set(STEPS)
    assert {case.harm for case in QUICK} == set(HARMS)
