"""A two-phase sink whose destination keeps prepared transactions for 15 minutes."""

import os
from pathlib import Path

from harness.staged_files import StagedFiles

from conveyor_sdk import run, sink
from conveyor_sdk.databases import PendingRows, SqliteDatabase, TwoPhaseDatabase

FOLDER = Path(os.environ["STAGED_OUTPUT"])
FILES, DECISIONS = StagedFiles(FOLDER), SqliteDatabase(FOLDER / "decisions.sqlite")


@sink(database=TwoPhaseDatabase("files", FILES, DECISIONS, prepared_timeout="15m"))
def staged(record: dict, db: PendingRows) -> None:
    db.write(f"{record['partition']}-{record['offset']}")


run()
