"""The dashboard of a real router behind nginx; `test_dashboard.py` adds a browser."""

import json
from base64 import b64encode

import aiohttp
import pytest
from harness.dashboard_proxy import HOST, PASSWORD, USER, DashboardProxy
from harness.deployment import deployed

pytestmark = [pytest.mark.servers, pytest.mark.asyncio]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: clicks, namespace: shop}
spec: {source: web, sink: store}
"""
VARIANTS = {
    "as documented": {},
    "strips the prefix": {"location /conveyor {": "location /conveyor/ {", ";  # upstream": "/;"},
    "rewrites Host": {"proxy_set_header Host $host;": ""},
}


@pytest.mark.long
async def test_pages_streams_and_actions_pass_and_other_sites_do_not(tmp_path):
    proxy = DashboardProxy(tmp_path)
    async with deployed(tmp_path, 1, router_environment=proxy.settings) as running:
        await running.apply_documents(PIPELINE)
        assert await running.said("dashboard") == (0, f"{proxy.url}\n")
        for name, changes in VARIANTS.items():
            with proxy.running(changes):
                await check(proxy, passes_host=name != "rewrites Host")


async def check(proxy, passes_host):
    own = {"origin": proxy.origin, "x-conveyor-page": "1"}
    async with aiohttp.ClientSession(
        f"https://127.0.0.1:{proxy.port}",
        connector=aiohttp.TCPConnector(ssl=False, force_close=True),
        headers={"host": f"{HOST}:{proxy.port}"},
        middlewares=[log_in],
    ) as session:

        async def status(method, path, **headers):
            async with session.request(method, f"/conveyor{path}", headers=headers) as response:
                await response.read()
                return response.status

        async with session.get("/conveyor", allow_redirects=False) as response:
            assert response.headers["location"] in ("/conveyor/", proxy.url)
        assert await status("GET", "/") == await status("GET", "/static/main.js") == 200
        async with session.get("/conveyor/events/pipelines") as stream:
            for action, state in (("pause", "Stopped"), ("resume", "Pending")):
                assert await status("POST", f"/pipelines/shop/clicks/{action}", **own) == 200
                async for line in stream.content:
                    event = json.loads(line.removeprefix(b"data: ").strip() or "{}")
                    if event.get("pipeline shop/clicks", {}).get("state") == state:
                        break
                else:
                    pytest.fail("the stream ended")
        for origin in ("https://other.example", f"http://{HOST}", f"https://{HOST}", "null"):
            foreign = {**own, "origin": origin}
            assert await status("POST", "/pipelines/shop/clicks/pause", **foreign) == 403
        if passes_host:
            assert await status("GET", "/", host="other.example") == 400


async def log_in(request, send):
    request.headers["authorization"] = "Basic " + b64encode(f"{USER}:{PASSWORD}".encode()).decode()
    return await send(request)
