"""A secured dashboard requires a pass, and grants the permissions of its signer."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import aiohttp
import pytest
from harness.issuing_router import ANN, IssuingRouter

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.passes import make_pass
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_router.dashboard.server import Dashboard


def credentials(router: IssuingRouter, who: Principal, folder: Path) -> Credentials:
    """Return a user's identity files, as `conveyor login` writes them."""
    files, own = IdentityFiles.within(folder / who.name), router.issue(who)
    write_whole(files.key, own.key, private=True)
    write_whole(files.certificate, own.certificate)
    write_whole(files.authorities, router.issuer.pem)
    return Credentials(files, "conveyor")


def pipeline(namespace: str) -> bytes:
    spec = {"source": "in", "sink": "out"}
    metadata = {"name": "flights", "namespace": namespace}
    document = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": metadata}
    return json.dumps({**document, "spec": spec}).encode()


@asynccontextmanager
async def shown(router: IssuingRouter, own: Credentials) -> AsyncIterator[aiohttp.ClientSession]:
    """Serve the dashboard of a router."""
    dashboard = Dashboard("127.0.0.1:0", router.address, own)
    serving = asyncio.create_task(dashboard.run(lambda *_: []))
    async with aiohttp.ClientSession(f"http://127.0.0.1:{dashboard.port}") as session:
        yield session
    serving.cancel()
    await asyncio.wait([serving])


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_browser_sees_what_the_signer_of_its_pass_may(
    secured: IssuingRouter, tmp_path: Path
) -> None:
    """A missing, foreign or expired pass gives no access."""
    async with secured.channel(ANN) as channel:
        await RouterAdminClient(channel).apply([pipeline("shop"), pipeline("bank")])
    own = credentials(secured, Principal(Role.ROUTER, "1"), tmp_path)
    ann = credentials(secured, ANN, tmp_path)
    eve = credentials(secured, Principal(Role.READER, "eve", "shop"), tmp_path)
    pod = credentials(secured, Principal(Role.SIDECAR, "pod", "shop"), tmp_path)
    async with shown(secured, own) as session:

        async def seen(shown: str, page: str = "pipelines") -> Any:
            headers = {"authorization": f"Bearer {shown}"}
            async with session.get(f"/events/{page}", headers=headers) as answer:
                if answer.status != 200:
                    return answer.status
                line = await answer.content.readline()
                return set(json.loads(line.removeprefix(b"data: "))) - {"cluster", "you"}

        assert await seen(make_pass(ann)) == {"pipeline bank/flights", "pipeline shop/flights"}
        assert await seen(make_pass(eve)) == {"pipeline shop/flights"}
        assert "why" in await seen(make_pass(eve), "pipelines/shop/flights")
        assert await seen(make_pass(eve), "pipelines/bank/flights") == 403
        assert await seen(make_pass(pod)) == 403
        # This dashboard has no history, so an admitted viewer gets 404.
        for who, namespace, status in ((eve, "shop", 404), (eve, "bank", 403), (None, "shop", 401)):
            sent = {"x-conveyor-pass": make_pass(who)} if who else {}
            async with session.get(f"/history/{namespace}/flights/day", headers=sent) as charts:
                assert charts.status == status
        said, _, signature = make_pass(ann).partition(".")
        others = make_pass(eve).partition(".")[2]
        for wrong in ("", "x", said, f"{said}.{others}", f"{said[:-4]}.{signature}", "é.é"):
            assert await seen(wrong) == 401, wrong
        assert await seen(make_pass(ann, life_s=-1)) == 401
        ann_seeing = make_pass(ann)
        own.revoke({ANN.path: 2**40})
        assert await seen(ann_seeing) == 401


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_browser_does_what_the_signer_of_its_pass_may(
    secured: IssuingRouter, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The routers check the signer's permissions and audit the signer's name."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    own = credentials(secured, Principal(Role.ROUTER, "1"), tmp_path)
    ann = make_pass(credentials(secured, ANN, tmp_path))
    eve = make_pass(credentials(secured, Principal(Role.READER, "eve"), tmp_path))
    bob = make_pass(credentials(secured, Principal(Role.OPERATOR, "bob", "bank"), tmp_path))
    async with secured.channel(ANN) as channel, shown(secured, own) as session:
        admin = RouterAdminClient(channel)
        await admin.apply([pipeline("shop")])

        async def pause(who: str) -> tuple[int, str]:
            headers = {
                "authorization": f"Bearer {who}",
                "origin": str(session._base_url).rstrip("/"),
                "x-conveyor-page": "1",
            }
            async with session.post("/pipelines/shop/flights/pause", headers=headers) as answer:
                return answer.status, await answer.text()

        assert await pause(eve) == (403, ANY)
        assert await pause(bob) == (403, ANY)
        assert await pause("") == (401, ANY)
        assert (await admin.pipeline_status("flights", namespace="shop")).summary.enabled
        caplog.clear()
        assert await pause(ann) == (200, '{"changed":true}')
        assert not (await admin.pipeline_status("flights", namespace="shop")).summary.enabled
        audit = [one for one in caplog.records if one.name == "conveyor.audit"]
        assert {(one.who, one.method) for one in audit} >= {  # type: ignore[attr-defined]
            ("operator ann", "dashboard pause"),
            ("operator ann", "Apply"),
        }
