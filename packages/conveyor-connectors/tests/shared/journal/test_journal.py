"""The journal when its database fails. The `files` source's tests cover its normal use."""

import asyncio
import uuid
from dataclasses import replace

import psycopg
import pytest

from conveyor_connectors.shared.journal.journal import Journal
from conveyor_sdk import Busy
from conveyor_sdk.errors import DefinitionError

pytestmark = pytest.mark.asyncio
TABLES = ["CREATE TABLE IF NOT EXISTS items (n BIGINT)"]


async def run(journal, statement):
    async with journal.transaction(None) as db:
        return await db.run(statement)


async def test_a_cancelled_transaction_is_rolled_back(stage):
    async with stage.resources:
        journal, inside = Journal(stage, TABLES), asyncio.Event()

        async def insert():
            async with journal.transaction(None) as db:
                await db.run("INSERT INTO items VALUES (1)")
                inside.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(insert())
        await inside.wait()
        task.cancel()
        assert await run(journal, "SELECT n FROM items") == []


async def test_a_damaged_or_later_journal_is_explained(stage):
    async with stage.resources:
        journal = Journal(stage, TABLES)
        await run(journal, "UPDATE journal SET version = 2")
        with pytest.raises(Busy, match="a later release"):
            await run(journal, "SELECT 1")
    (journal.directory / "storage.journal.sqlite").write_text("not a database" * 100)
    with pytest.raises(DefinitionError, match="restore the file"):
        Journal(stage, TABLES)


@pytest.mark.long
async def test_postgresql_recovers_from_a_broken_connection(stage, postgresql):
    async with stage.resources:
        journal = Journal(replace(stage, state=postgresql, storage=uuid.uuid4().hex), TABLES)
        ((process,),) = await run(
            journal, "INSERT INTO items VALUES (1) RETURNING pg_backend_pid()"
        )
        with psycopg.connect(postgresql) as other:
            other.execute("SELECT pg_terminate_backend(%s, 30000)", (process,))
        with pytest.raises(Busy, match="CONVEYOR_STATE"):
            await run(journal, "SELECT 1")
        assert await run(journal, "SELECT n FROM items") == [(1,)]
