"""The database for state and results: PostgreSQL if it is installed, otherwise SQLite.

DELAYS_DATABASE gives the services a `postgresql://` URL or a file. To create one in a directory:

    export DELAYS_DATABASE=$(python store.py start DIRECTORY)
    python store.py stop DIRECTORY

This starts a server if psycopg is installed and `pg_ctl` is on PATH or in Debian's directory. The
choice is made once, so that a service cannot fall back to a file while the server is down.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import quote

from conveyor_sdk.destinations import Database, PostgresDatabase, SqliteDatabase


def database() -> Database:
    """Return the database that DELAYS_DATABASE names."""
    where = os.environ["DELAYS_DATABASE"]
    is_server = where.startswith(("postgresql:", "postgres:"))
    return PostgresDatabase(where) if is_server else SqliteDatabase(where)


def find_pg_ctl() -> str | None:
    """Return the `pg_ctl` on PATH, or else that of Debian's newest PostgreSQL."""
    debian = Path("/usr/lib/postgresql").glob("*/bin/pg_ctl")
    newest = max(debian, key=lambda path: float(path.parents[1].name), default=None)
    return shutil.which("pg_ctl") or (str(newest) if newest else None)


def control(pg_ctl: str, action: str, data: Path) -> str:
    """Start or stop a server that listens only on a Unix socket in `data`; return its URL."""
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL does not run as root.

    def run(*words: str, check: bool = True) -> int:
        command = [pg_ctl, "--silent", "--pgdata", str(data), *words]
        output = subprocess.DEVNULL
        return subprocess.run(command, user=user, cwd="/", stdout=output, check=check).returncode

    if action == "start" and not (data / "PG_VERSION").exists():
        data.mkdir(mode=0o700, exist_ok=True)
        if user:
            shutil.chown(data, user)
        run("initdb", "-o", "--username=postgres --auth=trust --encoding=UTF8 --locale=C")
    is_running = run("status", check=False) == 0
    if action == "start" and not is_running:
        run("start", "--log", str(data / "server.log"), "-o", f"-h '' -k '\"{data}\"'")
    elif action == "stop" and is_running:
        run("stop")
    return f"postgresql://postgres@/postgres?host={quote(str(data))}"


def main(arguments: list[str]) -> int:
    """Run the command line and return the exit code."""
    if len(arguments) != 2 or arguments[0] not in ("start", "stop"):
        print(__doc__, file=sys.stderr)
        return 2
    directory = Path(arguments[1]).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    if find_spec("psycopg") and (pg_ctl := find_pg_ctl()):
        where = control(pg_ctl, arguments[0], directory / "postgresql")
    else:
        where = str(directory / "delays.sqlite")
    if arguments[0] == "start":
        print(where)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
