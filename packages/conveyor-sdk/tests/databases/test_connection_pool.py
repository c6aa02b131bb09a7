"""PostgreSQL behind PgBouncer, which gives each transaction whatever connection is free."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from harness.postgresql import make_database
from psycopg.conninfo import conninfo_to_dict

from conveyor_sdk import transform
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of

PGBOUNCER = shutil.which("pgbouncer") or ""
pytestmark = pytest.mark.skipif(not PGBOUNCER, reason="pgbouncer is not installed")


@pytest.fixture
def pooled(postgresql: str) -> Iterator[str]:
    """How to reach a database through a pool of one connection, in transaction mode."""
    server = conninfo_to_dict(postgresql)
    make_database(postgresql, "pooled")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:
        settings = Path(folder, "pgbouncer.ini")
        settings.write_text(
            f"[databases]\npooled = host={server['host']} user={server['user']}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        # It refuses to be root, and the server's socket is for the server's own user.
        owner = ("--user", Path(str(server["host"])).owner()) if os.geteuid() == 0 else ()
        with subprocess.Popen([PGBOUNCER, *owner, settings]) as pool:
            try:
                yield _when_open(f"postgresql://any@127.0.0.1:{port}/pooled", pool)
            finally:
                pool.terminate()


def _when_open(uri: str, pool: subprocess.Popen[bytes]) -> str:
    while True:
        assert pool.poll() is None
        try:
            psycopg.connect(uri).close()
        except psycopg.OperationalError:
            time.sleep(0.05)
        else:
            return uri


@pytest.mark.processes
def test_a_state_is_exact_through_a_pool(pooled: str) -> None:
    """A process that starts again meets there what its predecessor has prepared."""
    database = PostgresDatabase(pooled)

    @transform(database=database)
    def count(_: int, state: State) -> int:
        counts = state.values()
        counts["all"] = counts.get("all", 0) + 1
        return int(counts["all"])

    run = run_pipeline(source_of(range(100)), count, crashes=0.05, batch=1, seed=1)
    database.close()
    assert (run.written, run.dead_letters) == ([*range(1, 101)], [])
