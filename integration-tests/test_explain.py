"""`conveyor explain` and `conveyor dlq edit` on real processes."""

import json
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until
from conveyor_operations import AsyncClient, MissingError, RejectedError

pytestmark = pytest.mark.asyncio

PRICE = "12345678901234567.10"
SHOP = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: orders, source: orders}
    - {id: refunds, source: refunds}
    - {id: checked, transform: checked}
    - {id: sales, sink: sales}
    - {id: europe, sink: europe, timeout: 5m, batch: {records: 1}}
  edges:
    - {from: orders, to: checked}
    - {from: refunds, to: checked}
    - {from: checked, to: sales}
    - {from: checked, to: europe, when: 'headers["region"] == "eu"'}
"""
PRICES = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: prices}
spec: {source: prices, sink: catalog, delivery: exactly-once}
"""


class Shop:
    """The services beside one sidecar, and a client."""

    def __init__(self, running, directory: Path, **environment: str) -> None:
        self.running, self.directory = running, directory
        environment["SHOP_DIRECTORY"] = str(directory)
        _, self.sidecar = running.cluster.add_service("shop", app("explained_shop"), environment)
        running.cluster.start()
        self.client = AsyncClient(running.cluster.endpoints)

    async def becomes(self, offset: int, outcome: str, words: str = "", stage: str = "orders"):
        """Wait until a record has an outcome, and return the explanation."""
        pipeline, found = "prices" if stage == "prices" else "shop", []

        async def reached() -> bool:
            with suppress(MissingError):
                explain = self.client.explain(pipeline, stage=stage, partition=0, offset=offset)
                found[:] = [await explain]
            return any(one.outcome == outcome and words in str(one) for one in found)

        try:
            await wait_until(reached, f"offset {offset} to be {outcome}")
        finally:
            print(*found)
        return found[0]

    async def says(self, command: str, code: int = 0) -> str:
        """Run a command and return its output."""
        status, output = await self.running.said(*command.split())
        print(f"$ conveyor {command}\n{output}")
        assert status == code
        return output

    def rows(self, table: str) -> list:
        with closing(sqlite3.connect(self.directory / f"{table}.db")) as db:
            return sorted(db.execute(f"SELECT * FROM {table}"))


async def check_outcomes(shop: Shop) -> None:
    await shop.becomes(6, "in-flight", "being processed by europe")
    (shop.directory / "go").touch()
    assert set((await shop.becomes(6, "written")).written_by) == {"sales", "europe"}
    found = await shop.becomes(1, "written", "filtered by the edge checked>europe")
    assert (found.written_by, found.complete) == (("sales",), True)
    await shop.becomes(2, "filtered", "filtered by checked")
    await shop.becomes(4, "no-record")
    await shop.becomes(7, "not-read")
    await shop.becomes(0, "written", "no stable offsets", stage="refunds")
    explain = "explain shop --stage orders --partition 0 --offset 1"
    assert "written by sales" in await shop.says(explain)
    assert json.loads(await shop.says(f"{explain} -o json"))["written_by"] == ["sales"]
    assert "outcome: written" in await shop.says(f"{explain} -o yaml")
    assert "several sources" in await shop.says("explain shop --offset 1", 1)
    with pytest.raises(MissingError, match="partition '9'"):
        await shop.client.explain("shop", stage="orders", partition=9, offset=1)


async def check_edits(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    client = shop.client
    (name,) = (await shop.becomes(3, "dead-letter", "unknown currency")).dead_letters
    original = await client.dead_letter("shop", name)
    monkeypatch.setattr("tempfile.tempdir", str(shop.directory))
    monkeypatch.setenv("VISUAL", "sed -i.old s/}//")
    assert "not valid JSON" in await shop.says(f"dlq edit shop {name}", 1)
    assert len(list(shop.directory.glob("dead-letter-*.json"))) == 1
    assert await client.dead_letter("shop", name) == original

    monkeypatch.setenv("VISUAL", "sed -i.old s/EURO/EU/")
    await shop.says(f"dlq edit shop {name}")
    with pytest.raises(RejectedError, match="since you read it"):
        await client.edit_dead_letter("shop", original, key="late")
    await client.redrive("shop")
    (name,) = (await shop.becomes(3, "dead-letter", "'EU'")).dead_letters
    assert "EURO" in await shop.says(f"dlq show shop {name} --original")
    assert "reverted" in await shop.says(f"dlq edit shop {name} --revert")

    fixed = shop.directory / "fixed.json"
    fixed.write_text((await shop.says(f"dlq show shop {name} --payload")).replace("EURO", "EUR"))
    await shop.says(f"dlq edit shop {name} --file {fixed} --header fixed=yes")
    edited = await client.dead_letter("shop", name)
    assert (edited.key, edited.headers) == (b"\xff\x00", {"region": "eu", "fixed": "yes"})
    assert edited.event_time == original.event_time
    await client.redrive("shop")
    assert (await shop.becomes(3, "written", "written by sales (redriven)")).complete
    await shop.says("explain shop --stage orders --partition 0 --offset 3")
    assert shop.rows("sales") == [(order, PRICE) for order in (0, 1, 3, 6, 100)]


async def check_rows(shop: Shop) -> None:
    assert (await shop.becomes(1, "written", "one table of 6 rows", "prices")).complete
    found = await shop.becomes(2, "dead-letter", stage="prices")
    assert not found.written_by
    row = await shop.client.dead_letter("prices", *found.dead_letters)
    with pytest.raises(RejectedError, match="column 'id'"):
        await shop.client.edit_dead_letter(
            "prices", row, payload=row.payload.replace(b"-2", b"2.5")
        )
    await shop.client.edit_dead_letter("prices", row, payload=row.payload.replace(b"-2", b"2"))
    await shop.client.redrive("prices")
    await shop.becomes(2, "written", "(redriven)", "prices")
    assert not (await shop.becomes(4, "dead-letter", stage="prices")).written_by
    assert shop.rows("prices") == [(row, f"Decimal('{PRICE}')") for row in (0, 1, 2, 3, 5)]


@pytest.mark.long
@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.long)])
async def test_records_are_explained_edited_and_redriven(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: str
) -> None:
    """Each outcome is reported, and an edited record or row is written once and intact."""
    async with deployed(tmp_path, routers=1) as running:
        shop = Shop(running, tmp_path, WORKERS=workers)
        await running.wait_for_services(7)
        await running.apply(f"{SHOP}---{PRICES}")
        await check_outcomes(shop)
        await check_edits(shop, monkeypatch)
        await check_rows(shop)


@pytest.mark.long
async def test_lost_knowledge_is_reported(tmp_path: Path) -> None:
    """A restart loses outcomes but not edits, and a seek or a new pipeline starts afresh."""
    (tmp_path / "go").touch()
    async with deployed(tmp_path, routers=1) as running:
        shop = Shop(running, tmp_path)
        await running.wait_for_services(7)
        await running.apply(SHOP)
        (name,) = (await shop.becomes(3, "dead-letter")).dead_letters
        edited = await shop.client.edit_dead_letter("shop", name, key="new")
        await shop.becomes(6, "written")
        await shop.client.pause("shop")
        await running.wait_for_phase("shop", "Stopped")

        shop.sidecar.kill()
        assert "did not respond" in await shop.says("explain shop --stage orders --offset 1", 4)
        shop.sidecar.start()
        await shop.becomes(1, "unknown", "no longer known")
        await shop.says("explain shop --stage orders --offset 1")
        assert not (await shop.becomes(3, "dead-letter")).complete
        assert await shop.client.dead_letter("shop", name) == edited

        await shop.client.seek("shop", "start", stage="orders")
        await shop.becomes(3, "dead-letter", "may be read again")
        await shop.client.resume("shop")
        await shop.becomes(
            3, "dead-letter", f"earlier reading of this offset left dead letters: {name}"
        )

        renamed = SHOP.replace(": orders, to", ": placed, to")
        await running.apply(renamed.replace("id: orders,", "id: placed, renamedFrom: orders,"))
        await shop.becomes(2, "filtered", "read by placed", stage="placed")

        await shop.says("delete pipeline shop --yes")
        await running.apply(SHOP)
        found = await shop.becomes(3, "dead-letter")
        assert (len(found.dead_letters), found.notes) == (1, ())
