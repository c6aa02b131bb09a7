"""The samples of docs/operations-api.md run as a user's script against a router and a sidecar."""

from __future__ import annotations

import asyncio
import os
import re
import sys
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until
from conveyor_operations import ApplyRejectedError, AsyncClient, SwitchFailedError

pytestmark = pytest.mark.asyncio

PAGE = Path(__file__).resolve().parents[1] / "docs" / "operations-api.md"
MANIFEST = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec: {source: orders, steps: [counted], sink: sales}
"""
VERSIONS = {
    "shop": MANIFEST,
    "shop-v2": MANIFEST.replace("sink: sales", "sink: archive"),
    "broken": MANIFEST.replace("sink: sales", "sink: broken"),
    "stateless": MANIFEST.replace("steps: [counted], ", ""),
}


async def run_samples(directory: Path, endpoints: str) -> str:
    """Run all samples as one script, with a shorter trial of the new version; return its output."""
    samples = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    script = directory / "script.py"
    script.write_text("\n".join(samples).replace("watch=30", "watch=2"))
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-W", "error", script),
        cwd=directory,
        env={**os.environ, "CONVEYOR_ENDPOINT": endpoints},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    assert (process.returncode, errors.decode()) == (0, ""), output.decode()
    return output.decode()


@pytest.mark.long
async def test_a_script_operates_a_pipeline(tmp_path: Path) -> None:
    """The samples succeed. A rejected apply and a failed switch then raise errors with results."""
    for name, text in VERSIONS.items():
        (tmp_path / f"{name}.yaml").write_text(text)
    environment = {"SHOP_DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("shop", app("operated_shop"))
        running.cluster.start()
        await running.wait_for_services(5)

        output = await run_samples(tmp_path, running.cluster.endpoints)
        for expected in (
            "shop created\n",
            "saved checkpoints/default/shop/",
            "1 sales the price list is missing\n",
            "1 redriven; complete: True\n",
            "\nswitched\n",
            "did you mean 'shop'?",
        ):
            assert expected in output
        assert output.count("'email': '***'") == 3

        client = AsyncClient(running.cluster.endpoints)
        with pytest.raises(ApplyRejectedError, match=r"stateless\.yaml:\d") as rejected:
            await client.apply(tmp_path / "stateless.yaml")
        (document,) = rejected.value.result.documents
        assert any(effect.needs_confirmation for effect in document.effects)

        async def runs() -> bool:
            return (await client.status()).pipeline("shop").phase == "Running"

        await wait_until(runs, "a running pipeline")
        with pytest.raises(SwitchFailedError) as failed:
            await client.switch(tmp_path / "broken.yaml", to=tmp_path / "savepoints")
        assert failed.value.result.outcome == "rolled back"
