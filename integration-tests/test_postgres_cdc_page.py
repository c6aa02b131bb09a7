"""Follows docs/postgres-cdc.md: the recipe, the status, a lost slot and the warnings."""

from __future__ import annotations

import re
import signal
import sqlite3
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import psycopg
import pytest
from harness.dev_session import running
from harness.servers.postgresql import LOGICAL, make_database, shared_postgresql

from conveyor_cli.processes import program

PAGE = (Path(__file__).parents[1] / "docs" / "postgres-cdc.md").read_text()
BLOCKS = dict(re.findall(r"```(\w+)[^\n]*\n(.*?)```", PAGE, re.DOTALL))
SHOP = """CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE customers (id int PRIMARY KEY);
INSERT INTO orders VALUES (1), (2)"""


@pytest.mark.essential
@pytest.mark.long
@pytest.mark.servers
@pytest.mark.timeout(300)
def test_the_recipe_runs_and_recovers_from_a_lost_slot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def conveyor(line: str) -> str:
        command = [program("conveyor"), *line.split()]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        print(done.stderr, done.stdout)
        return " ".join((done.stderr + done.stdout).split())

    def copied() -> set[int]:
        uri = f"file:{tmp_path}/shop.sqlite?mode=ro"
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect(uri, uri=True)) as copy:
            return {key for (key,) in copy.execute("SELECT id FROM orders")}
        return set()

    monkeypatch.setenv("DB_PASSWORD", "choose-a-password")
    with (
        shared_postgresql(**LOGICAL) as server,
        psycopg.connect(make_database(server, "shop"), autocommit=True) as db,
    ):
        db.execute(f"{SHOP}; {BLOCKS['sql']}".encode())
        recipe = BLOCKS["yaml"].replace("db:5432", f"127.0.0.1:{db.info.port}")
        (tmp_path / "pipeline.yaml").write_text(recipe)
        with running(tmp_path, signal.SIGINT) as wait_for:
            wait_for(lambda: copied() == {1, 2})
            db.execute("UPDATE orders SET id = 3 WHERE id = 1")
            wait_for(lambda: copied() == {2, 3})
            wait_for(lambda: "retained on the server" in conveyor("status shop-copy"))
            findings = conveyor("connectors check -f pipeline.yaml")
            assert "its key is id" in findings
            assert "MiB of WAL" in findings

            with closing(sqlite3.connect(tmp_path / "shop.sqlite", timeout=60)) as copy:
                copy.execute("CREATE UNIQUE INDEX last_digit ON orders (id % 10)")
                db.execute("INSERT INTO orders VALUES (12)")
                wait_for(lambda: "UNIQUE" in conveyor("dlq ls shop-copy -o json"))
                db.execute("DELETE FROM orders WHERE id = 12; INSERT INTO orders VALUES (5)")
                wait_for(lambda: 5 in copied())
                copy.execute("DROP INDEX last_digit")
            conveyor("dlq redrive shop-copy")
            wait_for(lambda: "may have been deleted" in conveyor("dlq ls shop-copy -o json"))

            (drop,) = re.findall(r"SELECT pg_drop\S+", conveyor("pause shop-copy"))
            wait_for(lambda: not db.execute("TABLE pg_stat_replication").rowcount)
            db.execute(drop)
            db.execute("INSERT INTO orders VALUES (4)")
            conveyor("resume shop-copy")
            wait_for(lambda: "it was dropped" in conveyor("why shop-copy"))
            wait_for(lambda: "to take a new snapshot" in conveyor("why shop-copy"))
            conveyor("pause shop-copy")
            wait_for(lambda: "Stopped" in conveyor("status shop-copy"))
            conveyor("seek shop-copy --stage changes --to start")
            conveyor("resume shop-copy")
            wait_for(lambda: copied() == {2, 3, 4, 5})
            assert drop in conveyor("delete pipeline shop-copy --dry-run")
