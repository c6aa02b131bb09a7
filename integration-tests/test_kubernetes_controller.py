"""The controller process, between a fake Kubernetes API and a real router."""

from __future__ import annotations

import asyncio
import json
import subprocess
from pathlib import Path
from typing import Any

import pytest
from harness.kubernetes_api import KubernetesApi

from conveyor_cli.processes import LocalCluster, program
from conveyor_kubernetes.resource_definition import API_VERSION


async def status(api: KubernetesApi, version: int) -> dict[str, Any]:
    """Wait until the object's status has the given pipeline version."""
    async with asyncio.timeout(30):
        while True:
            found = (api.get("pipelines", "flights", "etl") or {}).get("status") or {}
            if found.get("version") == version:
                return dict(found)
            await asyncio.sleep(0.05)


@pytest.mark.long
@pytest.mark.asyncio
async def test_it_mirrors_pipelines_and_may_be_restarted(tmp_path: Path) -> None:
    """The controller uses TLS and its token, and applies changes made while it was down."""
    (files := tmp_path / "pod").mkdir()
    async with KubernetesApi(files) as api:
        (tmp_path / "config").write_text(json.dumps(api.kubeconfig()))
        with LocalCluster(tmp_path, {"KUBECONFIG": str(tmp_path / "config")}) as cluster:
            (router,) = cluster.add_routers(1)
            words = [program("conveyor-kubernetes"), "--endpoint", cluster.endpoints]
            controller = cluster.add("controller", words)
            controller.start()  # before there is a router
            await asyncio.to_thread(router.start)
            spec: dict[str, Any] = {"source": "numbers", "sink": "print"}
            written = {"metadata": {"name": "flights", "namespace": "etl"}, "spec": spec}
            api.create("pipelines", {"apiVersion": API_VERSION, "kind": "Pipeline", **written})
            said = await status(api, 1)
            get = [program("conveyor"), "-e", cluster.endpoints, "get", "pipelines", "-o", "json"]
            shown = json.loads((await asyncio.to_thread(subprocess.check_output, get)).decode())
            (item,) = shown["items"]
            assert (said["phase"], said["reason"]) == (item["phase"], item["reason"])

            assert await asyncio.to_thread(controller.stop) == 0
            changed = api.get("pipelines", "flights", "etl")
            assert changed is not None
            api.update("pipelines", {**changed, "spec": {**spec, "steps": ["double"]}})
            controller.start()
            await status(api, 2)
            api.delete("pipelines", "flights", "etl")
            async with asyncio.timeout(30):
                while api.get("pipelines", "flights", "etl"):
                    await asyncio.sleep(0.05)
            assert json.loads(await asyncio.to_thread(subprocess.check_output, get))["items"] == []
