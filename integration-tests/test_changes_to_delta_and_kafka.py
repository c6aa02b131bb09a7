"""The manifests of docs/delta-changes.md and docs/debezium.md follow a real database."""

import asyncio
import json
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder
from deltalake.exceptions import DeltaError
from harness.replica import replica_site, sql
from harness.servers import kafka_clients as clients
from harness.servers.postgresql import LOGICAL, postgresql_server

DOCS = Path(__file__).parents[1] / "docs"
SCHEMA = """
CREATE TABLE customers (id int PRIMARY KEY);
CREATE TABLE orders (id int PRIMARY KEY, price numeric(10,2), at timestamptz, body text);
INSERT INTO orders SELECT n, 12.34, now(), string_agg(md5(random()::text), '')
FROM generate_series(1, 3) n, generate_series(1, 300) GROUP BY n
"""
CHANGES = """
ALTER TABLE orders ADD COLUMN size int DEFAULT 7;
UPDATE orders SET price = 1 WHERE id = 1;
DELETE FROM orders WHERE id = 2
"""


def copied(path: Path) -> object:
    with suppress(DeltaError):
        query = QueryBuilder().register("t", DeltaTable(path))
        table = pa.table(query.execute("SELECT * EXCEPT (_conveyor_version) FROM t ORDER BY id"))
        return [tuple(row.values()) for row in table.to_pylist()]
    return None


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(600)
async def test_both_pages(kafka, tmp_path: Path) -> None:
    topic = clients.make_topic(kafka.servers, "shop.public.orders", 1)

    def manifest(page: str) -> str:
        return (
            re.findall(r"```yaml.*?\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)[0]
            .replace("postgresql://app@db:5432/shop", server.uri)
            .replace("kafka:9092", kafka.servers)
            .replace("path: lake", f"path: {tmp_path}/lake")
        )

    def operations() -> list[str | None]:
        found = clients.committed(kafka.servers, topic)
        return [one.value() and json.loads(one.value())["payload"]["op"] for one in found]

    def is_copied() -> bool:
        return copied(tmp_path / "lake/orders") == sql(server.uri, "TABLE orders ORDER BY id")

    async def until(pipeline: str, condition: Callable[[], object]) -> None:
        for _ in range(120):
            if await asyncio.to_thread(condition):
                return
            await asyncio.sleep(0.5)
        pytest.fail((await site.said("why", pipeline))[1])

    with postgresql_server(**LOGICAL) as server:
        sql(server.uri, SCHEMA)
        async with replica_site(tmp_path) as site:
            delta = manifest("delta-changes.md").replace(
                "tables:", "truncate: apply\n        tables:"
            )
            await site.apply_documents(delta.replace("order: partition", "order: key"))
            await site.apply_documents(manifest("debezium.md"))
            await until("shop-to-kafka", lambda: operations() == ["r"] * 3)
            while "Set `order: partition`" not in (await site.said("why", "shop-to-delta"))[1]:
                assert not (tmp_path / "lake").exists()
                await asyncio.sleep(0.5)
            await site.apply_documents(delta)
            await until("shop-to-delta", is_copied)
            edited = tmp_path / "unordered.yaml"
            edited.write_text(delta.replace(", order: partition", ""))
            for command in ("plan", "apply"):
                status, output = await site.said(command, "-f", str(edited))
                assert status and "would stop stage 'changes'" in " ".join(output.split()), output
            sql(server.uri, CHANGES)
            await until("shop-to-delta", is_copied)
            await until("shop-to-kafka", lambda: operations()[3:] == ["u", "d", None])
            assert copied(tmp_path / "lake/customers") == []
            sql(server.uri, "TRUNCATE orders")
            await until("shop-to-delta", is_copied)
