"""A source and slow sinks, `apps/slow_services.py`, and what each sink has written."""

from __future__ import annotations

from pathlib import Path

from harness.apps import app
from harness.deployment import Deployment

COMMAND = app("slow_services")


async def start(
    running: Deployment, directory: Path, *sinks: str, count: int, seconds: float
) -> list[Path]:
    """Start the services with their sidecars, and wait until all are registered.

    Args:
        running: The cluster.
        directory: The directory for the output files.
        sinks: The kind of each sink.
        count: The number of records.
        seconds: A sink's delay per record.

    Returns:
        The output file of each sink.
    """
    facts = {"COUNT": str(count), "SECONDS": str(seconds)}
    running.cluster.add_service("source", COMMAND, environment={"KIND": "source", **facts})
    outs = [directory / f"out-{number}" for number in range(len(sinks))]
    for number, kind in enumerate(sinks):
        environment = {"KIND": kind, "OUT": str(outs[number]), **facts}
        running.cluster.add_service(f"sink-{number}", COMMAND, environment=environment)
    running.cluster.start()
    await running.wait_for_services(1 + len(sinks))
    return outs


def numbers(out: Path) -> list[int]:
    """Return what a sink has written."""
    return list(map(int, out.read_text().split())) if out.exists() else []
