"""An idempotent sink that writes rows keyed by record ID."""

import os
import sqlite3

from conveyor_sdk import Context, run, sink

TABLE = sqlite3.connect(os.environ["TABLE_OUTPUT"], timeout=30, check_same_thread=False)


@sink(idempotent=True)
def table(batch: list[dict], ctx: Context) -> None:
    rows = [
        (lineage, each["partition"], each["offset"])
        for lineage, each in zip(ctx.lineages, batch, strict=True)
    ]
    with TABLE:
        TABLE.executemany("INSERT OR IGNORE INTO written VALUES (?, ?, ?)", rows)


run()
