"""The recipe of docs/mysql-cdc.md keeps an exact copy while every process is killed under load."""

from __future__ import annotations

import random
import re
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pymysql
import pytest
from harness.deployment import Deployment, deployed
from harness.servers.mysql import connect, mysql_process

from conveyor_cli.processes import LocalProcess, free_ports, program, wait_until

PAGE = (Path(__file__).parents[1] / "docs" / "mysql-cdc.md").read_text()
BLOCKS = dict(re.findall(r"```(\w+)\n(.*?)```", PAGE, re.DOTALL))
PASSWORD = "choose-a-password"
ROWS, TIMEOUT_S = 30_000, 180
SHOP = """CREATE DATABASE shop CHARSET utf8mb4; USE shop;
CREATE TABLE customers (name VARCHAR(20) PRIMARY KEY, balance DECIMAL(12,2), photo BLOB);
CREATE TABLE orders (id BIGINT UNSIGNED PRIMARY KEY, note TEXT, weight DOUBLE, details JSON,
    state ENUM('new','paid') DEFAULT 'new', at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6))"""
WRITES = (
    "UPDATE orders SET state = 'paid', weight = RAND() WHERE id BETWEEN {n} AND {n} + 3",
    "REPLACE orders (id, note, details) VALUES ({n}, 'é😀', '[{n}]')",
    "UPDATE IGNORE orders SET id = {m} WHERE id = {n}",
    "UPDATE IGNORE orders SET id = id + 1000000 WHERE id = {n}",
    "DELETE FROM orders WHERE id = {n}",
    "REPLACE customers (name, balance, photo) VALUES ('c{few}', {n} / 100, UNHEX(MD5({n})))",
    "UPDATE customers SET name = UPPER(name) WHERE name = 'c{few}'",
    "DELETE FROM customers WHERE name = 'c{few}'",
)


def sql(port: int, script: str) -> list[tuple[Any, ...]]:
    with connect(port) as connection, connection.cursor() as cursor:
        for statement in filter(str.strip, script.split(";")):
            cursor.execute(statement)
        return list(cursor.fetchall())


def contents(port: int, table: str) -> set[tuple[Any, ...]]:
    """Return a table's column types and rows."""
    described = sql(port, f"SHOW COLUMNS FROM {table}")
    types = sorted(row[:2] for row in described if not row[0].startswith("_conveyor"))
    return {*types, *sql(port, f"SELECT {', '.join(name for name, _ in types)} FROM {table}")}


@contextmanager
def random_writes(port: int) -> Iterator[None]:
    stopped, rng = threading.Event(), random.Random(1)

    def write() -> None:
        while not stopped.wait(0.03):
            script = ";".join(rng.choices(WRITES, k=4))
            script = script.format(
                n=rng.randrange(ROWS), m=rng.randrange(ROWS), few=rng.randrange(50)
            )
            end = "ROLLBACK" if rng.random() < 0.1 else "COMMIT"
            with suppress(pymysql.OperationalError):
                sql(port, f"USE shop; BEGIN; {script}; {end}")

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            stopped.set()
        writing.result()


def start_host(deployment: Deployment, sockets: str) -> list[LocalProcess]:
    cluster = deployment.cluster
    secrets = cluster.directory / "secrets"
    secrets.mkdir()
    for name in ("db-password", "warehouse-password"):
        (secrets / name).write_text(PASSWORD)
    (cluster.directory / "policy.yaml").write_text('{connectors: ["*"], connect: ["localhost:*"]}')
    shared, (port, unused) = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}, free_ports(2)
    sidecar = cluster.add_sidecar(
        "sidecar", port, [unused], shared | {"CONVEYOR_SECRETS_DIR": str(secrets)}
    )
    command = [program("conveyor-connectors"), "--policy=policy.yaml", "--state=state"]
    host = cluster.add("host", command, shared)
    host.directory = cluster.directory
    cluster.start()
    return [host, sidecar]


@pytest.mark.long
@pytest.mark.servers
@pytest.mark.timeout(900)
@pytest.mark.asyncio
async def test_the_copy_equals_the_source_after_kills(tmp_path: Path) -> None:
    with ExitStack() as stack:
        source, source_server = stack.enter_context(mysql_process(binlog=True))
        copy, copy_server = stack.enter_context(mysql_process())
        sockets = stack.enter_context(tempfile.TemporaryDirectory())
        rows = ",".join(f"({n}, REPEAT('x', 300))" for n in range(ROWS))
        sql(source, f"{SHOP}; INSERT INTO orders (id, note) VALUES {rows}; {BLOCKS['sql']}")
        sql(copy, f"CREATE USER conveyor IDENTIFIED BY '{PASSWORD}'")
        sql(copy, "CREATE DATABASE reports; GRANT ALL ON reports.* TO conveyor")
        recipe = BLOCKS["yaml"].replace("db:3306", f"127.0.0.1:{source}")
        recipe = recipe.replace("warehouse:3306", f"127.0.0.1:{copy}")

        async def arrives(table: str, condition: str) -> None:
            async def is_there() -> bool:
                with suppress(pymysql.ProgrammingError):
                    return bool(
                        sql(copy, f"SELECT 1 FROM reports.{table} WHERE {condition} LIMIT 1")
                    )
                return False

            await wait_until(is_there, f"{table} with {condition}", timeout_seconds=TIMEOUT_S)

        async def catches_up(marker: str) -> None:
            sql(source, f"INSERT INTO shop.customers (name) VALUES ('{marker}')")
            await arrives("customers", f"name = '{marker}'")

        async with deployed(tmp_path, routers=1) as deployment:
            processes = [*start_host(deployment, sockets), *deployment.routers]
            victims = [(one.kill, one.start) for one in processes]
            victims += [(one.stop, one.start) for one in (source_server, copy_server)]
            with random_writes(source):
                await deployment.apply(recipe)
                await arrives("orders", "id > 2000")
                sql(source, "ALTER TABLE shop.orders ADD priority SMALLINT NOT NULL DEFAULT 3")
                for kill, _ in victims:
                    kill()
                for _, start in reversed(victims):
                    start()
                for n, (kill, start) in enumerate(victims):
                    await catches_up(f"marker {n}")
                    sql(source, f"ALTER TABLE shop.customers ADD c{n} DATETIME(3) DEFAULT NOW(3)")
                    sql(source, f"ALTER TABLE shop.orders ADD c{n} INT AFTER id")
                    sql(source, f"UPDATE shop.orders SET c{n} = id WHERE id % 20 = {n}")
                    kill()
                    start()
            await catches_up("last")
            for table in ("customers", "orders"):
                assert not contents(source, f"shop.{table}") ^ contents(copy, f"reports.{table}")
            assert "no dead letters" in (await deployment.said("dlq", "ls", "shop-copy"))[1].lower()
            manifest = str(tmp_path / "manifest.yaml")
            await deployment.tells("captured by id", "connectors", "check", "-f", manifest)
            await deployment.tells("of log unread", "status", "shop-copy")
