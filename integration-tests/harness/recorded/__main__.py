"""Record stored data with the installed packages; `tools/compat.py record` runs this."""

import argparse
import asyncio
import functools
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness.recorded import (
    changes,
    control,
    history,
    interrupted,
    project,
    secured,
    sinks,
    sources,
    transforms,
)
from harness.servers.kafka import kafka
from harness.servers.mysql import mysql_process, mysql_server
from harness.servers.postgresql import LOGICAL, shared_postgresql

RECORDERS = {
    "interrupted": lambda path: asyncio.run(interrupted.record(path, server)),
    "secured": lambda path: asyncio.run(secured.record(path)),
    "control": lambda path: asyncio.run(control.record(path)),
    "history": lambda path: asyncio.run(history.record(path)),
    "sources": lambda path: sources.record(path, server),
    "transforms": lambda path: transforms.record(path, server),
    "sinks": lambda path: sinks.record(path, server),
    "changes": lambda path: changes.record(path, server),
    "project": project.record,
}
SERVERS = {
    "postgresql": shared_postgresql,
    "logical": lambda: shared_postgresql(**LOGICAL),
    "mysql": mysql_server,
    "binlog": lambda: mysql_process(binlog=True),
    "kafka": kafka,
}


@functools.cache
def server(name: str) -> Any:
    """Start a server on first use, and return what the tests' fixture of that name returns."""
    return running.enter_context(SERVERS[name]())


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("stored", type=Path, help="gets one directory for each recording")
parser.add_argument("--only", choices=RECORDERS, nargs="+", help="make these recordings alone")
given = parser.parse_args()
with ExitStack() as running:
    for name in given.only or RECORDERS:
        RECORDERS[name](given.stored / name)
