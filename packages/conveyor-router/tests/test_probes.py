"""The HTTP liveness and readiness probes."""

from __future__ import annotations

import asyncio
import urllib.error
import urllib.request

import pytest

from conveyor_router.metrics import serve_status_pages
from conveyor_router.testing import router_cluster


def asked(url: str) -> tuple[int, str]:
    """Return an endpoint's status code, and its body if it is an error."""
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return answer.status, ""
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@pytest.mark.asyncio
async def test_a_router_that_is_not_ready_is_alive() -> None:
    """It must not be restarted while it reads its log or waits for peers."""
    async with router_cluster() as (router,):
        pages, address = await serve_status_pages(
            "127.0.0.1:0", router.plane, router.server.statistics
        )

        async def codes() -> list[int]:
            urls = [f"http://{address}/{page}" for page in ("healthz", "readyz")]
            return [(await asyncio.to_thread(asked, url))[0] for url in urls]

        try:
            assert await codes() == [200, 200]
            router.plane.end_leading()
            assert await codes() == [200, 503]
        finally:
            await pages.stop()


@pytest.mark.asyncio
async def test_in_a_pod_it_says_what_a_stateful_set_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The hint is for authors of their own StatefulSet."""
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    async with router_cluster() as (router,):
        pages, address = await serve_status_pages(
            "127.0.0.1:0", router.plane, router.server.statistics
        )
        try:
            assert await asyncio.to_thread(asked, f"http://{address}/readyz") == (200, "")
            router.plane.end_leading()
            code, body = await asyncio.to_thread(asked, f"http://{address}/readyz")
            assert code == 503
            assert "podManagementPolicy: Parallel" in body
        finally:
            await pages.stop()
