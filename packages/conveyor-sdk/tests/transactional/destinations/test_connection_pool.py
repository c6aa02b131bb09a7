"""PostgreSQL behind PgBouncer, which gives each transaction whatever connection is free."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from harness.servers.pgbouncer import pgbouncer
from harness.servers.postgresql import make_database

from conveyor_sdk import transform
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of


@pytest.fixture
def pooled(postgresql: str) -> Iterator[str]:
    """The URI of a database behind a one-connection pool in transaction mode."""
    with pgbouncer(make_database(postgresql, "pooled"), default_pool_size=1) as uri:
        yield uri


def test_a_state_is_exact_through_a_pool(pooled: str) -> None:
    """State stays exact when a restarted process inherits its predecessor's connection."""
    database = PostgresDatabase(pooled)

    @transform(database=database)
    def count(_: int, state: State) -> int:
        counts = state.values()
        counts["all"] = counts.get("all", 0) + 1
        return int(counts["all"])

    run = run_pipeline(source_of(range(100)), count, crashes=0.05, batch=1, seed=1)
    database.close()
    assert (run.written, run.dead_letters) == ([*range(1, 101)], [])
