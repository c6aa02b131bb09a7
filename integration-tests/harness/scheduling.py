"""The pytest plugin that decides which xdist worker runs which tests, with `--dist loadfile`."""

from __future__ import annotations

from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling

KAFKA = "kafka"
RABBITMQ = "packages/conveyor-connectors/tests/rabbitmq/test_rabbitmq_conformance.py"
SLOWEST = (
    "postgres_cdc_page",
    "dev_connectors",
    "secured_cluster",
    "no_secret_leaks",
    "tables",
    "demo",
    "checkpoints",
    "operate_page",
    "honest_status",
    "exactly_once",
    "dead_letters",
)
"""The integration test files that have few tests but take half a minute or more."""


class Scheduling(LoadFileScheduling):
    """Distributes whole files, with two changes to xdist's default."""

    def _split_scope(self, nodeid: str) -> str:
        """Give one worker all Kafka tests of the packages, because each worker starts a broker."""
        if nodeid.startswith("packages/") and KAFKA in nodeid:
            return KAFKA
        return super()._split_scope(nodeid)

    def _assign_work_unit(self, node: Any) -> None:
        """Start the slowest files first.

        xdist starts files with few tests last and queues up to three on a worker, so the other
        workers would be idle at the end.
        """
        files = (f"integration-tests/test_{name}.py" for name in reversed(SLOWEST))
        for scope in (RABBITMQ, *files, KAFKA):
            if scope in self.workqueue:
                self.workqueue.move_to_end(scope, last=False)
        super()._assign_work_unit(node)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduling | None:
    """Replace the scheduler of `--dist loadfile`."""
    return Scheduling(config, log) if config.getoption("dist") == "loadfile" else None
