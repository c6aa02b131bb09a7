"""A sample shop's pipelines on three routers with dashboards, for browser tests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from conveyor_cli.processes import LocalProcess, free_ports
from harness.apps import app
from harness.deployment import Deployment, deployed

ORDERS = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders}
spec:
  stages:
    - {id: orders, source: orders}
    - {id: validated, transform: validated}
    - {id: fraud-check, transform: fraud-check}
    - {id: alerts, sink: alerts}
    - {id: priced, transform: priced}
    - {id: ledger, sink: ledger, batch: {records: 10}}
  edges:
    - {from: orders, to: validated}
    - {from: validated, to: fraud-check}
    - {from: fraud-check, to: alerts}
    - {from: validated, to: priced}
    - {from: priced, to: ledger}
"""
NEWSLETTER = """
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: newsletter}
spec:
  stages:
    - {id: orders, source: orders}
    - {id: mailer, sink: mailer, retry: {attempts: 100, backoff: 1s}}
"""
SIMPLE = """
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: %s}
spec: {source: orders, steps: [%s], sink: %s}
"""
PIPELINES = (
    ORDERS
    + NEWSLETTER
    + "".join(
        SIMPLE % one
        for one in (
            ("clickstream", "sessions", "alerts"),
            ("parcels", "priced", "alerts"),
            ("refunds", "fraud-check", "alerts"),
            ("returns", "validated", "alerts"),
        )
    )
)


@dataclass(frozen=True, slots=True)
class Shop:
    """A running shop.

    Attributes:
        running: Its cluster.
        fixed: A file that, once it exists, stops orders from being rejected.
    """

    running: Deployment
    fixed: Path
    _shown: dict[str, str]

    def address(self, router: LocalProcess) -> str:
        """Return the address of a router's dashboard."""
        return f"http://{self._shown[router.name]}"


def many(count: int) -> str:
    """Return the manifests of `count` working pipelines."""
    return "".join(SIMPLE % (f"branch-{number:03}", "priced", "alerts") for number in range(count))


@asynccontextmanager
async def shop(
    directory: Path, pipelines: str = PIPELINES, pause_s: float = 0.25
) -> AsyncIterator[Shop]:
    """Run the shop. Each source pauses for `pause_s` between groups of orders."""
    fixed = directory / "fixed"
    environment = {
        "FIXED": str(fixed),
        "SHOP_PAUSE_S": str(pause_s),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }
    shown = {f"router-{n}": f"127.0.0.1:{port}" for n, port in enumerate(free_ports(3), start=1)}
    routers = [{"CONVEYOR_DASHBOARD__LISTEN_ADDR": address} for address in shown.values()]
    async with deployed(directory, 3, environment, routers) as running:
        running.cluster.add_service("shop", app("shop_services"))
        running.cluster.start()
        await running.wait_for_services(7)
        await running.apply_documents(pipelines)
        yield Shop(running, fixed, shown)
        for process in running.cluster.processes.values():
            if process.running:
                process.kill()  # The ledger would be slow to drain.
