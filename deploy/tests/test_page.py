"""The commands of docs/kubernetes.md, with a real router and controller, and no cluster."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
import time
from pathlib import Path

import pytest
from harness.kubernetes_api import KubernetesApi
from harness.typed_pages import ROOT, type_in

from conveyor_cli.processes import LocalCluster, program
from conveyor_grpc.identity.authority import Authority

PAGE = (ROOT / "docs" / "kubernetes.md").read_text()
IN_A_POD = """
import sys
from pathlib import Path
from conveyor_router.identity import token_review
from conveyor_router.main import main
token_review.POD_FILES = Path(sys.argv.pop(1))
main()
"""
"""A router script that reads its pod's token from another directory."""


@pytest.mark.asyncio
async def test_what_the_page_shows(tmp_path: Path) -> None:
    """`kubectl` and `helm` are fakes (`cluster_commands`)."""
    doubles = Path(__file__).with_name("cluster_commands.py")
    for name in ("kubectl", "helm"):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {sys.executable} {doubles} {name} "$@"\n')
        (tmp_path / name).chmod(0o755)
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    (manifest,) = re.findall(r"```yaml\n(apiVersion.*?)```", PAGE, re.DOTALL)
    (tmp_path / "flights.yaml").write_text(manifest)
    service = (ROOT / "deploy" / "manifests" / "service.yaml").read_text()
    (tmp_path / "orders.yaml").write_text(service.replace("my-transform", "orders"))
    authority = Authority.create(time.time())
    (tmp_path / "tls.crt").write_bytes(authority.pem)
    (tmp_path / "tls.key").write_bytes(authority.key_pem)
    (tmp_path / "pod-token").write_text("the-controller")
    (pod := tmp_path / "pod").mkdir()
    async with KubernetesApi() as api, KubernetesApi(pod) as reviewing:
        (tmp_path / "config").write_text(json.dumps(api.kubeconfig()))
        reviewing.know("the-controller", "conveyor:conveyor-controller")
        with LocalCluster(tmp_path, {"KUBECONFIG": str(tmp_path / "config")}) as cluster:
            secured = {
                "CONVEYOR_SECURITY__CA": f"{tmp_path}/tls.crt",
                "CONVEYOR_SECURITY__CA_KEY": f"{tmp_path}/tls.key",
                "CONVEYOR_SECURITY__KUBERNETES": "true",
                "CONVEYOR_SECURITY__KUBERNETES_OPERATORS": "conveyor/conveyor-controller",
                "KUBERNETES_SERVICE_HOST": "localhost",
                "KUBERNETES_SERVICE_PORT": str(reviewing.port),
            }
            (router,) = cluster.add_routers(1, environment=secured)
            router.command = [sys.executable, "-c", IN_A_POD, str(pod), *router.command[1:]]
            await asyncio.to_thread(router.start)
            words = [program("conveyor-kubernetes"), "--endpoint", cluster.endpoints]
            words += ["--service-account-token", f"{tmp_path}/pod-token"]
            cluster.add("controller", [*words, "--ca", f"{tmp_path}/tls.crt"]).start()
            told = {
                "CONVEYOR_ENDPOINT": cluster.endpoints,
                "CONVEYOR_IDENTITY": f"{tmp_path}/login",
                "KUBERNETES_API": api.url,
                "PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}",
                "ROUTER_DATA": f"{tmp_path}/router-1",
            }
            await asyncio.to_thread(type_in, PAGE, tmp_path, {"50999": "50999"}, **told)
