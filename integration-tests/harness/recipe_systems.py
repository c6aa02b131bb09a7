"""The systems around the pipelines of docs/recipes.md: their input, and queries of their output."""

from __future__ import annotations

import asyncio
import csv
import hmac
import io
import json
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import psycopg
import pyarrow.parquet as pq
import xlsxwriter
from aiohttp import ClientError, request, web
from confluent_kafka import Producer
from deltalake import DeltaTable
from deltalake.exceptions import TableNotFoundError

from conveyor_cli.processes import free_ports
from harness.servers import kafka_clients, kafka_security
from harness.servers.kafka import KafkaCluster
from harness.servers.minio import CREDENTIALS, MinioServer
from harness.servers.postgresql import PostgresServer, make_database

SECRETS = {
    "db-password": "marked-db-1234",
    "api-token": "marked-api-2345",
    "webhook-secret": "marked-hook-3456",
    "kafka-password": kafka_security.PASSWORD,
    "s3-key-id": CREDENTIALS["AWS_ACCESS_KEY_ID"],
    "s3-secret": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
}
ROWS, PAGE_ROWS = 20, 15
START = datetime(2026, 3, 1, 0, 30, 0, 123456, timezone(timedelta(hours=2)))
NOT_READY = (psycopg.errors.UndefinedTable, duckdb.Error, sqlite3.Error, TableNotFoundError)
"""What a query raises before the sink has created its table, or while the sink has locked it."""
_CUSTOMERS = """CREATE TABLE customers (
    id bigint PRIMARY KEY, name text, credit numeric(12,2), born date, is_active boolean,
    updated_at timestamptz NOT NULL DEFAULT now())"""
_CHANGE_CUSTOMER = """INSERT INTO customers VALUES (%s, %s, %s, %s, %s) ON CONFLICT (id)
    DO UPDATE SET name = excluded.name, credit = excluded.credit, updated_at = now()"""

Rows = list[tuple[Any, ...]]


def _amount(n: int) -> Decimal:
    return Decimal(n * 101 + 1).scaleb(-2)


def _day(n: int) -> date:
    return date(2026, 1, 1) + timedelta(n % 365)


def _key(n: int) -> int:
    """Return a key that recurs both within a round and in later rounds."""
    return n if n % 3 == 0 else n % 7


class Systems:
    """The servers and directories that the recipes read and write."""

    def __init__(
        self, directory: Path, postgres: PostgresServer, broker: KafkaCluster, store: MinioServer
    ) -> None:
        self.directory, self.postgres, self.broker, self.store = directory, postgres, broker, store
        self.api_port, self.hook_port = free_ports(2)
        self.database = make_database(postgres.uri, "shop")
        self.api = web.ServerRunner(web.Server(self._tickets_page))
        self.senders: list[asyncio.Task[None]] = []
        self._producer = Producer({"bootstrap.servers": broker.servers, "enable.idempotence": True})
        self._rounds = 0
        self._sales: Rows = []
        self._clicks: Rows = []
        self._payments: Rows = []
        self._tickets: dict[int, dict[str, Any]] = {}
        self._orders: dict[int, tuple[Any, ...]] = {}
        self._prices: dict[str, tuple[Any, ...]] = {}

    @property
    def addresses(self) -> dict[str, str]:
        """The real address for each one on the page."""
        return {
            "db:5432": f"127.0.0.1:{self.postgres.port}",
            "kafka:9092": self.broker.servers,
            "kafka:9093": self.broker.sasl_servers,
            "http://minio:9000": self.store.endpoint,
            "https://api.example.com": f"http://127.0.0.1:{self.api_port}",
            "127.0.0.1:8080": f"127.0.0.1:{self.hook_port}",
        }

    def prepare(self) -> None:
        """Create the directories, the role, the topics and the bucket."""
        for name in ("inbox", "prices"):
            (self.directory / name).mkdir()
        rules = self.postgres.data / "pg_hba.conf"
        rules.write_text(f"host all app 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
        self._query(
            f"CREATE ROLE app LOGIN PASSWORD '{SECRETS['db-password']}'; {_CUSTOMERS};"
            "GRANT CREATE ON SCHEMA public TO app; GRANT SELECT ON customers TO app;"
            "SELECT pg_reload_conf()"
        )
        topics = {"orders": 2, "clicks": 2, "payments": 1, "payments-masked": 1, "github": 1}
        for topic, partitions in topics.items():
            kafka_clients.make_topic(self.broker.servers, topic, partitions)
        kafka_clients.allow(self.broker.servers, "source", "TOPIC", "payments", ["READ"])
        self.store.make_bucket("lake")

    async def start_api(self) -> None:
        """Serve the tickets."""
        await self.api.setup()
        await web.TCPSite(self.api, "127.0.0.1", self.api_port).start()

    async def feed(self, *, customers: bool = True) -> None:
        """Give every source one more round of records."""
        numbers = range(self._rounds * ROWS, (self._rounds + 1) * ROWS)
        self.senders.append(asyncio.create_task(self._send_webhook(self._rounds)))
        self._rounds += 1
        for n in numbers:
            time = (START + timedelta(seconds=n)).isoformat()
            self._tickets.pop(_key(n), None)
            self._tickets[_key(n)] = {"id": _key(n), "updated_at": time, "owner": {"id": n}}
        feeds = [self._write_csv, self._write_excel, self._produce]
        feeds += [self._change_customers] if customers else []
        await asyncio.gather(*(asyncio.to_thread(feed, numbers) for feed in feeds))

    def comparisons(self) -> dict[str, Callable[[], tuple[Rows, Rows]]]:
        """Return, by pipeline, a function that gives the actual rows and the expected rows."""
        return {
            "csv-to-postgres": lambda: (self._query("TABLE sales ORDER BY id"), self._sales),
            "postgres-to-duckdb": self._compare_customers,
            "api-to-sqlite": self._compare_tickets,
            "kafka-to-postgres": lambda: (
                self._query("SELECT id, total, placed_at, note FROM orders ORDER BY id"),
                sorted(self._orders.values()),
            ),
            "kafka-to-s3": self._compare_clicks,
            "webhooks-to-kafka": self._compare_webhooks,
            "mask-payments": self._compare_payments,
            "excel-to-delta": self._compare_prices,
        }

    def _query(self, sql: str) -> Rows:
        with psycopg.connect(self.database) as connection:
            cursor = connection.execute(sql.encode())
            return cursor.fetchall() if cursor.description else []

    def _write_csv(self, numbers: range) -> None:
        rows = [(n, f"{n:05}", f'Größe "{n}",\nblau', _amount(n), _day(n)) for n in numbers]
        path = self.directory / "inbox" / f"{numbers.start:06}.tmp"
        with path.open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([("id", "zip", "item", "price", "day"), *rows])
        path.rename(path.with_suffix(".csv"))
        self._sales += rows

    def _write_excel(self, numbers: range) -> None:
        name = f"{numbers.start:06}.xlsx"
        path = self.directory / "prices" / f"{name}.tmp"
        with xlsxwriter.Workbook(path, {"default_date_format": "dd.mm.yyyy"}) as book:
            sheet = book.add_worksheet()
            sheet.write_row(0, 0, ("sku", "price", "valid_from"))
            for line, n in enumerate(numbers, 1):
                sku = f"{_key(n):05}"
                sheet.write_row(line, 0, (sku, float(_amount(n)), _day(n)))
                self._prices[sku] = (sku, _amount(n), _day(n), name)
        path.rename(path.with_name(name))

    def _change_customers(self, numbers: range) -> None:
        rows = [
            (2**60 + _key(n), f"Zoë {n}" if n % 4 else None, _amount(n), _day(n), n % 2 == 0)
            for n in numbers
        ]
        with psycopg.connect(self.database) as connection:
            connection.cursor().executemany(_CHANGE_CUSTOMER, rows)

    def _produce(self, numbers: range) -> None:
        def send(topic: str, key: int, value: object) -> None:
            self._producer.produce(topic, value and json.dumps(value), str(key))  # type: ignore[arg-type]

        for n in numbers:
            key, time, note = _key(n), START + timedelta(hours=n), f"n{n}" if n % 2 else None
            if n % 11 == 10:
                send("orders", key, None)
                self._orders.pop(key, None)
            else:
                order = {"id": key, "total": float(_amount(n)), "placed_at": time.isoformat()}
                send("orders", key, order | {"note": note})
                self._orders[key] = (key, _amount(n), time, note)
            click = {"id": n, "country": ("DE", "NO", "US")[n % 3], "referrer": note}
            send("clicks", n, click)
            self._clicks.append(tuple(click.values()))
            payment = {"id": 2**60 + n, "status": "settled" if n % 4 else "declined"}
            send("payments", key, payment | {"card": f"411111111111{n:04}", "email": "a@b.example"})
            if n % 4:
                self._payments.append((b"%d" % key, payment | {"card": f"****{n:04}"}))
        assert not self._producer.flush(kafka_clients.TIMEOUT_S)

    async def _send_webhook(self, number: int) -> None:
        body = json.dumps({"number": number}).encode()
        digest = hmac.digest(SECRETS["webhook-secret"].encode(), body, "sha256").hex()
        headers = {"X-Hub-Signature-256": f"sha256={digest}", "X-GitHub-Delivery": f"d{number}"}
        url = f"http://127.0.0.1:{self.hook_port}/github"
        while True:
            with suppress(ClientError):
                async with request("POST", url, data=body, headers=headers) as response:
                    if response.status == 200:
                        return
            await asyncio.sleep(1)

    async def _tickets_page(self, asked: web.BaseRequest) -> web.Response:
        if (shown := asked.headers.get("Authorization")) != f"Bearer {SECRETS['api-token']}":
            return web.Response(status=401, text=f"{shown} is not valid")
        since, after = (asked.query.get(name, "") for name in ("updated_since", "after"))
        times = {ticket["updated_at"]: ticket for ticket in self._tickets.values()}
        found = [ticket for time, ticket in times.items() if time >= since and time > after]
        page, following = found[:PAGE_ROWS], None
        if len(found) > PAGE_ROWS:
            following = str(asked.url.update_query(after=page[-1]["updated_at"]))
        return web.json_response({"data": page, "links": {"next": following}})

    def _compare_customers(self) -> tuple[Rows, Rows]:
        path = self.directory / "data" / "shop.duckdb"
        with duckdb.connect(path, read_only=True) as copy:
            found = copy.sql("SELECT * REPLACE (epoch_us(updated_at) AS updated_at) FROM customers")
            actual = sorted(found.fetchall())
        epoch, unit = datetime.fromtimestamp(0, UTC), timedelta(microseconds=1)
        rows = self._query("TABLE customers ORDER BY id")
        return actual, [(*row, (time - epoch) // unit) for *row, time in rows]

    def _compare_tickets(self) -> tuple[Rows, Rows]:
        uri = f"file:{self.directory}/data/support.sqlite?mode=ro"
        with closing(sqlite3.connect(uri, uri=True)) as copy:
            rows = copy.execute("SELECT id, updated_at, owner FROM tickets ORDER BY id").fetchall()
        expected = sorted(tuple(ticket.values()) for ticket in self._tickets.values())
        return [(*row, json.loads(owner)) for *row, owner in rows], expected

    def _compare_clicks(self) -> tuple[Rows, Rows]:
        rows: Rows = []
        with closing(self.store.client()) as client:
            listed = client.list_objects_v2(Bucket="lake", Prefix="clicks/country=")
            for key in (one["Key"] for one in listed.get("Contents", ())):
                data = client.get_object(Bucket="lake", Key=key)["Body"].read()
                for row in pq.ParquetFile(io.BytesIO(data)).read().to_pylist():
                    assert key.startswith(f"clicks/country={row['country']}/")
                    rows.append((row["id"], row["country"], row.get("referrer")))
        return sorted(rows), self._clicks

    def _compare_webhooks(self) -> tuple[Rows, Rows]:
        rows = {
            (
                json.loads(one.value() or "")["number"],
                dict(one.headers() or ())["x-github-delivery"],
            )
            for one in kafka_clients.committed(self.broker.servers, "github", wait=False)
        }
        return sorted(rows), [(n, b"d%d" % n) for n in range(self._rounds)]

    def _compare_payments(self) -> tuple[Rows, Rows]:
        messages = kafka_clients.committed(self.broker.servers, "payments-masked", wait=False)
        return [(one.key(), json.loads(one.value() or "")) for one in messages], self._payments

    def _compare_prices(self) -> tuple[Rows, Rows]:
        path = self.directory / "data" / "prices"
        files = DeltaTable(path).file_uris() if path.exists() else []
        rows = [row for file in files for row in pq.ParquetFile(file).read().to_pylist()]
        names = ("sku", "price", "valid_from", "file")
        actual = sorted(tuple(row[name] for name in names) for row in rows)
        return actual, sorted(self._prices.values())
