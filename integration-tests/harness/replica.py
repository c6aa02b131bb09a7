"""Runs the manifest of docs/change-data-capture.md between two PostgreSQL databases."""

from __future__ import annotations

import re
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import psycopg

from conveyor_cli.processes import free_ports, program
from harness.deployment import Deployment, deployed
from harness.servers.postgresql import postgresql_program

PAGE = Path(__file__).parents[2] / "docs" / "change-data-capture.md"
MANIFEST = re.findall(r"```yaml.*?\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
PGBENCH_TABLES = ("pgbench_accounts", "pgbench_branches", "pgbench_tellers")
"""`pgbench_history` has no key."""


def manifest(source: str, copy: str, tables: Sequence[str]) -> str:
    """Return the page's manifest for these URIs and tables."""
    return (
        MANIFEST.replace("postgresql://reader@db/shop", source)
        .replace("postgresql://writer@warehouse/reports", copy)
        .replace("public.orders, public.customers", ", ".join(f"public.{one}" for one in tables))
    )


def sql(uri: str, statement: str) -> list[Any]:
    """Run a statement on a new connection, and return its rows."""
    with psycopg.connect(uri, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def pgbench(uri: str, *options: str) -> list[str]:
    """Return a `pgbench` command."""
    return [str(postgresql_program("pgbench")), *options, uri]


@asynccontextmanager
async def replica_site(directory: Path, routers: int = 1) -> AsyncIterator[Deployment]:
    """Run routers and the processes `sidecar` and `host`."""
    policy = f'{{connectors: ["*"], connect: ["127.0.0.1:*"], write: ["{directory}"]}}'
    (directory / "policy.yaml").write_text(policy)
    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(directory, routers) as site:
            shared = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}
            secrets = dict.fromkeys(("SHOP_PASSWORD", "WAREHOUSE_PASSWORD"), "not-checked")
            port, unused = free_ports(2)
            site.cluster.add_sidecar("sidecar", port, [unused], shared | secrets)
            options = [f"--policy={directory}/policy.yaml", f"--state={directory}/state"]
            site.cluster.add("host", [program("conveyor-connectors"), *options], shared)
            site.cluster.start()
            yield site
