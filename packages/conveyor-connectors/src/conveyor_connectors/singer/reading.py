"""The service of the `singer` source.

Each `STATE` message becomes a numbered entry of the journal. A record's position is the number of
the state that precedes it, so a state is committed only after all the records that it covers.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from conveyor_connectors.shared.journal.journal import Journal
from conveyor_connectors.shared.journal.store import Store
from conveyor_connectors.singer.catalog import discover
from conveyor_connectors.singer.messages import Messages, State
from conveyor_connectors.singer.process import tap_lines
from conveyor_connectors.singer.settings import SourceSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Advance, Context, Reject, Source, source

FORMAT = 1
STATES_KEPT = 100
"""The number of states before the committed one that remain for a seek or a restore."""
_TABLES = ("CREATE TABLE IF NOT EXISTS states (number BIGINT PRIMARY KEY, state TEXT NOT NULL)",)


def build_source(config: SourceSettings, stage: Stage) -> Source:
    """Return the source."""
    journal = Journal(stage, _TABLES)

    @source(name=stage.service, bounded=config.interval_ms is None, origin=f"journal {journal.id}")
    async def read(resume: Any, ctx: Context) -> AsyncIterator[object]:
        position = [FORMAT, 0] if resume is None else resume
        async with journal.claim(ctx) as (db, claim):
            state = await _state_at(db, position)
        while True:
            files = {"state": state.encode()} if state else {}
            if config.discovery != "none":
                files[config.discovery], _ = await discover(config, stage.policy)
            messages = Messages(config.tap)
            async with aclosing(tap_lines(config, stage.policy, files)) as lines:
                async for line in lines:
                    item = messages.parse(line)
                    if isinstance(item, State):
                        if item.text != state:
                            state = item.text
                            position = await _store(journal, claim.owner, state)
                            yield Advance(position)
                    elif item is not None:
                        yield item, position
            if config.interval_ms is None:
                return
            await asyncio.sleep(config.interval_ms / 1000)

    @read.ended
    async def prune(position: Any) -> None:
        if (number := _number(position)) > STATES_KEPT:
            async with journal.transaction(None) as db:
                await db.run("DELETE FROM states WHERE number < ?", number - STATES_KEPT)

    return read


def _number(position: object) -> int:
    """Return the number of a position's state: 0 before the first, -1 for a foreign position."""
    match position:
        case [version, int(number)] if version == FORMAT:
            return number
    return -1


async def _state_at(db: Store, position: object) -> str:
    if not (number := _number(position)):
        return ""
    if found := await db.run("SELECT state FROM states WHERE number = ?", number):
        return str(found[0][0])
    raise Reject(
        f"the journal {db.name} has no state for the position {position!r:.100}; restore the "
        "journal, or use `conveyor seek` to run the tap from the start"
    )


async def _store(journal: Journal, owner: int, state: str) -> list[int]:
    """Store a state durably, and return its position."""
    async with journal.transaction(owner) as db:
        ((number,),) = await db.run("SELECT COALESCE(MAX(number), 0) + 1 FROM states")
        await db.run("INSERT INTO states VALUES (?, ?)", number, state)
    return [FORMAT, number]
