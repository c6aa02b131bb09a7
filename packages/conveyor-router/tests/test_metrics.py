"""The HTTP endpoints for metrics and probes."""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from conveyor_grpc.errors import ListenError
from conveyor_router.metrics import serve_status_pages
from conveyor_router.testing import InProcessRouter, router_cluster

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "metrics.md").read_text()


@contextlib.asynccontextmanager
async def served(router: InProcessRouter) -> AsyncIterator[str]:
    """Serve a router's endpoints, and yield their address."""
    pages, address = await serve_status_pages("127.0.0.1:0", router.plane, router.server.statistics)
    try:
        yield address
    finally:
        await pages.stop()


async def ask(address: str, request: bytes) -> tuple[str, str]:
    """Send raw bytes, and return the response's status line and body."""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(request)
    await writer.drain()
    answer = (await asyncio.wait_for(reader.read(), 10)).decode()
    writer.close()
    await writer.wait_closed()
    head, _, body = answer.partition("\r\n\r\n")
    return head.partition("\r\n")[0], body


@pytest.mark.asyncio
async def test_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Covers metrics, readiness, liveness, and the hint for unknown paths."""
    async with router_cluster() as (router,), served(router) as address:
        # There are no such lines without `backup.url`.
        router.plane.backup_s = router.plane.documents_s = time.monotonic()
        line, body = await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n")
        assert line == "HTTP/1.1 200 OK"
        assert "conveyor_router_is_leader 1.0" in body
        assert "conveyor_raft_commit_index" in body
        shown = re.findall(r"^# HELP (conveyor_(?:router|grpc)_\w+) (.+)$", body, re.MULTILINE)
        row = r"^\| `(conveyor_(?:router|grpc)_\w+)` \|.*\| (.+) \|$"
        assert shown == re.findall(row, PAGE, re.MULTILINE)
        assert await ask(address, b"GET /readyz?x=1 HTTP/1.1\r\n\r\n") == (
            "HTTP/1.1 200 OK",
            "ready\n",
        )
        router.plane.end_leading()
        line, body = await ask(address, b"GET /readyz HTTP/1.1\r\n\r\n")
        assert line == "HTTP/1.1 503 Service Unavailable"
        line, body = await ask(address, b"GET / HTTP/1.1\r\n\r\n")
        assert (line, "/readyz" in body) == ("HTTP/1.1 404 Not Found", True)
        line, _ = await ask(address, b"POST /metrics HTTP/1.1\r\n\r\n")
        assert line == "HTTP/1.1 405 Method Not Allowed"
        assert await ask(address, b"HEAD /healthz HTTP/1.1\r\n\r\n") == (
            "HTTP/1.1 200 OK",
            "",
        )


@pytest.mark.asyncio
async def test_dashboard_and_alarms_ask_for_what_is_served() -> None:
    """This includes Raft metrics that are not listed in a table."""
    generated = Path(__file__).parents[3] / "deploy" / "chart" / "generated"
    asked = set()
    for name in ("alerts.yaml", "dashboard.json"):
        text = (generated / name).read_text()
        asked |= set(re.findall(r"conveyor_(?:router|grpc|raft)_\w+", text))
    async with router_cluster() as (router,), served(router) as address:
        router.plane.backup_s = router.plane.documents_s = time.monotonic()
        _, body = await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n")
    assert "conveyor_raft_members" in asked
    assert asked <= set(re.findall(r"^# HELP (\S+) ", body, re.MULTILINE))


@pytest.mark.asyncio
async def test_what_may_fall_is_a_gauge() -> None:
    """Its former `_total` name is a gauge too. Monotonic values stay counters."""
    async with router_cluster() as (router,), served(router) as address:
        _, body = await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n")
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)$", body, re.MULTILINE))
    for name in ("loop_lag_ms", "inbox", "log_entries", "log_bytes", "open_proposals"):
        assert kinds[f"conveyor_raft_{name}"] == "gauge"
        assert kinds[f"conveyor_raft_{name}_total"] == "gauge"
        assert re.search(rf"^conveyor_raft_{name}_total [0-9.e+]+$", body, re.MULTILINE)
    for name in ("proposals", "flushes", "campaigns"):
        assert kinds[f"conveyor_raft_{name}_total"] == "counter"
        assert f"conveyor_raft_{name}" not in kinds


@pytest.mark.asyncio
@pytest.mark.parametrize("request_bytes", [b"G" * 100_000, b"GET"], ids=["too large", "unfinished"])
async def test_a_client_that_misbehaves_gets_no_answer(
    monkeypatch: pytest.MonkeyPatch, request_bytes: bytes
) -> None:
    """Requests are limited in size and time, and the next client is served."""
    monkeypatch.setattr("conveyor_grpc.status_pages.REQUEST_TIMEOUT_S", 0.05)
    async with router_cluster() as (router,), served(router) as address:
        # It may be closed while the request is still being sent.
        with contextlib.suppress(ConnectionError):
            assert await ask(address, request_bytes) == ("", "")
        assert (await ask(address, b"GET /healthz HTTP/1.1\r\n\r\n"))[1] == "ok\n"


@pytest.mark.asyncio
async def test_a_taken_port_is_named() -> None:
    """The error names the setting to change."""
    plane: Any = None
    server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        async with router_cluster() as (router,):
            plane = router.plane
            with pytest.raises(ListenError, match=r"metrics\.listen_addr"):
                await serve_status_pages(f"127.0.0.1:{port}", plane, router.server.statistics)
