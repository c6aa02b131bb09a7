"""The dashboard's HTTP requests and responses."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from conveyor_grpc.wire.sidecar_pb2 import SidecarHeartbeatRequest
from conveyor_router.dashboard import shared_poller as shared_look
from conveyor_router.dashboard.exposure import Exposure
from conveyor_router.dashboard.server import Dashboard
from conveyor_router.operators.status import newest_events

pytestmark = pytest.mark.asyncio
MARKUP = "<img src=x onerror=alert(1)>"


class Browser:
    """Reads the dashboard of one router."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self.session = session

    @asynccontextmanager
    async def events(self, page: str, **options: Any) -> AsyncIterator[AsyncIterator[Any]]:
        async def read() -> AsyncIterator[Any]:
            async for line in answer.content:
                if line.startswith(b"data: "):
                    yield json.loads(line.removeprefix(b"data: "))

        async with self.session.get(f"/events/{page}", **options) as answer:
            assert answer.status == 200, await answer.text()
            yield read()

    async def first(self, page: str) -> Any:
        async with self.events(page) as events:
            return await anext(events)


@pytest_asyncio.fixture
async def browser(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Browser]:
    monkeypatch.setattr(shared_look, "INTERVAL_S", 0.05)
    dashboard = Dashboard("127.0.0.1:0", cluster.leader.address, None)
    state = cluster.leader.plane.feed
    serving = asyncio.create_task(dashboard.run(lambda *what: newest_events(state.state, *what)))
    async with aiohttp.ClientSession(f"http://127.0.0.1:{dashboard.port}") as session:
        yield Browser(session)
        serving.cancel()
        await asyncio.wait([serving], timeout=5)
    assert serving.cancelled()


async def test_pages_tell_what_the_commands_tell(cluster: Any, browser: Browser) -> None:
    """Covers the pipeline list, one pipeline, routers, sidecars and services."""
    await cluster.run_flights()
    await cluster.admin.apply([cluster.pipeline("idle", source="nobody", sink="out")])
    listed = await browser.first("pipelines")
    assert listed["cluster"]["leader"] == 1
    assert {name for name in listed if name not in {"cluster", "you"}} == {
        "pipeline default/flights",
        "pipeline default/idle",
    }
    row = listed["pipeline default/flights"]
    assert (row["state"], row["open"], row["dead_known"]) == ("Unknown", None, False)
    for name, sidecar in cluster.leader.plane.feed.state.sidecars.items():
        first = SidecarHeartbeatRequest(sidecar_id=name, boot_id=sidecar.boot_id)
        cluster.leader.plane.counters.take(first, cluster.leader.plane.now_ms() + 3_600_000)
    one = await browser.first("pipelines/default/flights")
    assert one["pipeline"]["state"] == "Running"
    assert "default/flights has no bottleneck" in one["why"]["sentence"]
    assert [edge["edge"] for edge in one["pipeline"]["edges"]] == ["in->mid", "mid->out"]
    assert one["instances mid"]["instances"][0]["sidecar"] == "a"
    assert "no pipeline" in (await browser.first("pipelines/default/none"))["missing"]["sentence"]
    around = await browser.first("sidecars")
    assert {"sidecar a", "sidecar b", "service a-in", "service b-out"} < set(around)
    changes = (await browser.first("cluster"))["changes"]["changes"]
    assert {(one["kind"], one["name"], one["what"]) for one in changes} >= {
        ("Pipeline", "default/idle", "created"),
        ("Sidecar", "a", "created"),
    }


async def test_only_changes_are_sent_and_nobody_is_asked_for_nobody(
    cluster: Any, browser: Browser
) -> None:
    """Two viewers cost as many polls as one, and polling stops when they leave."""
    calls = cluster.leader.server.statistics.calls

    def asked() -> int:
        return sum(count for (method, _), count in calls.items() if method.endswith("/List"))

    async with browser.events("pipelines") as one, browser.events("pipelines") as other:
        assert "cluster" in await anext(one)
        assert "cluster" in await anext(other)
        await cluster.admin.apply([cluster.pipeline()])
        while "pipeline default/flights" not in await anext(one):
            pass
        await cluster.admin.delete("Pipeline", "flights")
        await cluster.leader.plan()
        while (await anext(one)).get("pipeline default/flights", "") is not None:
            pass
        before = asked()
        for _ in range(5):
            await asyncio.gather(anext(one), anext(other))
        assert asked() - before <= 6
    await asyncio.sleep(0.2)
    before = asked()
    await asyncio.sleep(0.2)
    assert asked() == before


async def test_what_users_write_stays_text_and_others_pages_cannot_read_it(
    cluster: Any, browser: Browser
) -> None:
    """Data is never rendered as HTML, inline scripts are blocked, and other hosts are rejected."""
    await cluster.register("a", ("source", "in"), pod_name=MARKUP)
    async with browser.session.get("/") as page:
        assert "script-src 'self'" in page.headers["content-security-policy"]
        assert MARKUP not in await page.text()
    assert (await browser.first("sidecars"))["sidecar a"]["pod"] == MARKUP
    for own in ("localhost", "LOCALHOST:8080", "[::1]:8080", "127.0.0.1"):
        async with browser.session.get("/", headers={"host": own}) as page:
            assert page.status == 200, own
    for path in ("/", "/events/sidecars"):
        async with browser.session.get(path, headers={"host": "evil.example"}) as refused:
            assert refused.status == 400
    async with browser.session.post("/events/sidecars") as refused:
        assert refused.status == 405


async def test_only_a_page_of_the_dashboard_can_pause_a_pipeline(
    cluster: Any, browser: Browser
) -> None:
    """Other sites cannot, even in an unsecured cluster."""
    await cluster.run_flights()
    own = {"origin": str(browser.session._base_url).rstrip("/"), "x-conveyor-page": "1"}

    async def ask(action: str, headers: dict[str, str], **body: Any) -> tuple[int, Any]:
        path = f"/pipelines/default/flights/{action}"
        async with browser.session.post(path, headers=headers, json=body) as answer:
            return answer.status, await answer.json()

    for wrong in (
        {},
        {"origin": own["origin"]},
        {**own, "origin": "http://evil.example"},
        {**own, "origin": "http://localhost:1"},
        {**own, "origin": "null"},
        {"x-conveyor-page": "1"},
    ):
        assert (await ask("pause", wrong))[0] == 403, wrong
    assert (await cluster.admin.pipeline_status("flights")).summary.enabled
    assert await ask("pause", own) == (200, {"changed": True})
    assert await ask("pause", own) == (200, {"changed": False})
    assert not (await cluster.admin.pipeline_status("flights")).summary.enabled
    assert await ask("resume", own) == (200, {"changed": True})
    assert (await ask("edit", own, letters=["7@a"], text="{}"))[0] == 400
    assert (await ask("draft", own, letters=["7@gone"]))[0] == 409
    assert (await ask("explode", own))[0] == 404
    assert (await ask("drop", own, letters=["7"]))[0] == 400
    assert (await ask("drop", own, stages=[]))[0] == 400


@pytest.mark.parametrize(
    "exposure", [Exposure(False), Exposure(True, "https://ops.example.com/")], ids=["open", "proxy"]
)
async def test_from_other_machines_one_only_looks_where_nobody_proves_who_he_is(
    cluster: Any, exposure: Exposure
) -> None:
    """The pages are marked read-only and offer no actions."""
    dashboard = Dashboard("127.0.0.1:0", cluster.leader.address, None)
    dashboard._exposure = exposure
    serving = asyncio.create_task(dashboard.run(lambda *_: []))
    origin = f"http://127.0.0.1:{dashboard.port}"
    async with aiohttp.ClientSession(origin) as session:
        assert (await Browser(session).first("pipelines"))["you"]["may"] == []
        headers = {"origin": origin, "x-conveyor-page": "1"}
        for action in ("pause", "letters", "records", "logs", "manifest", "draft", "edit"):
            path = f"/pipelines/default/flights/{action}"
            async with session.post(path, headers=headers) as answer:
                assert answer.status == 403
    serving.cancel()
    await asyncio.wait([serving])
