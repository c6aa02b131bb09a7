"""How `conveyor dev` applies a directory's manifests to a real router."""

from __future__ import annotations

from pathlib import Path

import pytest

from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.screen import Screen
from conveyor_config import load_manifests
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.pipelines.pausing import enable

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec: {{delivery: {delivery}, source: nobody, sink: nowhere}}
"""
SERVICES = """
apiVersion: conveyor/v1
kind: Source
metadata: {name: nobody}
spec: {declares: {stableOffsets: true}}
---
apiVersion: conveyor/v1
kind: Sink
metadata: {name: nowhere}
spec: {declares: {idempotent: true}}
"""


@pytest.mark.asyncio
async def test_a_refused_file_holds_up_no_other(endpoint: str, tmp_path: Path) -> None:
    """A renamed pipeline also stops, unless its own file is the rejected one."""
    good, refused = tmp_path / "good.yaml", tmp_path / "refused.yaml"

    def write(path: Path, name: str, delivery: str = "at-least-once") -> None:
        path.write_text(PIPELINE.format(name=name, delivery=delivery))

    async with LeaderChannel([endpoint]) as channel:
        admin = RouterAdminClient(channel)
        applied = AppliedManifests(admin, Screen(), tmp_path / "record")

        async def enabled() -> dict[str, bool]:
            found = (await admin.list("Pipeline")).resources
            return {one.name: one.pipeline.enabled for one in found if "-dev-" in one.name}

        write(good, "a-dev-1")
        write(refused, "b-dev-1")
        assert await applied.apply([good, refused])
        assert await enabled() == {"a-dev-1": True, "b-dev-1": True}
        write(good, "a-dev-2")
        write(refused, "b-dev-2", "exactly-once")  # The capabilities of its services are unknown.
        assert await applied.apply([good, refused])
        assert await enabled() == {"a-dev-1": False, "a-dev-2": True, "b-dev-1": True}
        write(refused, "b-dev-2")
        assert await applied.apply([good, refused])
        assert await enabled() == {
            "a-dev-1": False,
            "a-dev-2": True,
            "b-dev-1": False,
            "b-dev-2": True,
        }
        for name in await enabled():
            await admin.delete("Pipeline", name)


@pytest.mark.asyncio
async def test_a_rejected_file_is_applied_when_the_cause_has_gone(
    endpoint: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The rejection is printed once, and a pipeline that was paused meanwhile stays paused."""
    good, late = tmp_path / "good.yaml", tmp_path / "late.yaml"
    good.write_text(PIPELINE.format(name="a-retry", delivery="at-least-once"))
    late.write_text(PIPELINE.format(name="b-retry", delivery="effectively-once"))
    async with LeaderChannel([endpoint]) as channel:
        admin = RouterAdminClient(channel)
        applied = AppliedManifests(admin, Screen(), tmp_path / "record")
        assert await applied.apply([good, late])
        assert "late.yaml is retried until it is accepted" in capsys.readouterr().out
        await enable(admin, "default", "a-retry", enabled=False)
        await applied.retry()
        assert capsys.readouterr().out == ""

        (tmp_path / "services.yaml").write_text(SERVICES)
        services = load_manifests([tmp_path / "services.yaml"]).documents
        assert (await admin.apply([one.canonical() for one in services])).applied
        await applied.retry()
        found = (await admin.list("Pipeline")).resources
        enabled = {one.name: one.pipeline.enabled for one in found if "-retry" in one.name}
        assert enabled == {"a-retry": False, "b-retry": True}
        for name in enabled:
            await admin.delete("Pipeline", name)
        await admin.delete("Source", "nobody")
        await admin.delete("Sink", "nowhere")
