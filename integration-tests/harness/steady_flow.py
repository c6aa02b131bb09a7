"""A source that runs until it is stopped, a sink, and a check that no record is lost.

The services are `apps/endless_source.py` and `apps/append_sink.py`, started with `environment`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

from conveyor_cli.processes import LocalProcess, wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: steady}
spec: {source: endless, sink: append}
"""
PARTITIONS = ("a", "b")


class SteadyFlow:
    """What the source has sent and the sink has written, seen from outside."""

    def __init__(self, directory: Path) -> None:
        self._enough, self._output = directory / "enough", directory / "written"
        self.environment = {
            "ENDLESS_ENOUGH": str(self._enough),
            "APPEND_OUTPUT": str(self._output),
        }

    @property
    def written(self) -> list[str]:
        """The written lines in order, one per delivery."""
        return self._output.read_text().splitlines() if self._output.exists() else []

    async def goes_on(
        self, needs: list[LocalProcess] | None = None, timeout_seconds: float = 60.0
    ) -> None:
        """Wait until new records are written."""
        seen = set(self.written)
        await wait_until(
            lambda: len(set(self.written) - seen) >= 100,
            "more records",
            timeout_seconds=timeout_seconds,
            needs=needs or [],
        )

    async def ends_well(
        self, completed: Callable[[], Awaitable[bool]], timeout_seconds: float = 90.0
    ) -> None:
        """Stop the source, wait for completion, and check that every record was written."""
        self._enough.touch()
        await wait_until(completed, "the end of the pipeline", timeout_seconds=timeout_seconds)
        wanted = {f"{one} {n}" for one in PARTITIONS for n in range(self._sent(one))}
        found = set(self.written)
        assert wanted, "the source has sent nothing"
        assert not wanted - found, f"{len(wanted - found)} of {len(wanted)} records are lost"
        assert not found - wanted, f"{len(found - wanted)} records were never sent"

    def _sent(self, partition: str) -> int:
        """How many records of a partition the source had sent when it ended."""
        return int(self._enough.with_name(f"enough-{partition}").read_text())
