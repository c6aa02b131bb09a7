"""The dashboard in a real browser, with real routers, some of which are killed.

All tests share one example shop and one browser. `nox -s tests` skips those marked `long`.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from harness.dashboard_proxy import PASSWORD, USER, DashboardProxy
from harness.secured_router import secured_router
from harness.shop import PIPELINES, SIMPLE, Shop, many, shop

from conveyor_cli.processes import program, wait_until
from conveyor_config.manifest import load_manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.identity.files import Cluster
from conveyor_grpc.identity.principals import Principal, Role

playwright = pytest.importorskip(
    "playwright.async_api", reason="there is no Playwright (nox -s browser installs it)"
)
CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium (apt-get install chromium)"),
]
PHONE = {"width": 390, "height": 800}
TIMEOUT_MS = 30_000
PICTURES = Path(__file__).parents[1] / "docs" / "pictures"
PICTURE_BYTES_MAX = 200_000
SCENES = (
    ("pipelines", "/", "light", (1200, 600), "tbody :text('451')"),
    ("pipeline", "/pipelines/default/orders", "dark", (1200, 650), ".waiting :text('latency')"),
    (
        "letters",
        "/pipelines/default/returns/validated/letters",
        "light",
        (1200, 1080),
        ".letters li:nth-child(4)",
    ),
)
"""The manual's pictures: name, route, color scheme, size, and a selector to wait for."""
TASK_MAX_MS = 50.0
"""Users notice tasks that take longer."""
ROUNDS = 5
"""The best round counts, because a shared CPU can be several times slower."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def watched(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Shop]:
    async with shop(tmp_path_factory.mktemp("shop")) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser() -> AsyncIterator[Any]:
    async with playwright.async_playwright() as driver:
        browser = await driver.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        yield browser
        await browser.close()


@pytest_asyncio.fixture(loop_scope="module")
async def page(watched: Shop, browser: Any) -> AsyncIterator[Any]:
    """The start page of a follower. Any JavaScript error fails the test."""
    mistakes: list[str] = []
    page = await browser.new_page()
    page.on("pageerror", lambda error: mistakes.append(str(error)))
    page.on("console", lambda said: "Security Policy" in said.text and mistakes.append(said.text))
    page.set_default_timeout(TIMEOUT_MS)
    leader = await watched.running.leader()
    follower = next(one for one in watched.running.routers if one is not leader)
    await page.goto(watched.address(follower))
    yield page
    await page.close()
    assert mistakes == []


async def go(page: Any, place: str) -> None:
    await page.evaluate("place => { location.hash = place }", place)


@pytest.mark.long
async def test_pictures_of_the_manual(page: Any, tmp_path: Path, rewrite: bool) -> None:
    """The pictured content appears, and `--rewrite` retakes the pictures."""
    folder = PICTURES if rewrite else tmp_path
    for name, place, scheme, size, seen in SCENES:
        await page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
        await page.set_viewport_size(dict(zip(("width", "height"), size, strict=True)))
        await go(page, place)
        await page.locator(seen).first.wait_for()
        if name == "letters":
            await page.locator(".letters summary").first.click()
        await page.evaluate("scrollTo(0, 0)")
        await page.screenshot(path=folder / f"dashboard-{name}.png")
        if rewrite:
            assert (folder / f"dashboard-{name}.png").stat().st_size < PICTURE_BYTES_MAX


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_three_hundred_pipelines_on_one_page_do_not_stutter(
    tmp_path: Path, browser: Any
) -> None:
    """The figures keep changing while the user scrolls and types."""
    async with shop(tmp_path, many(300), pause_s=5) as crowded:
        page = await browser.new_page()
        page.set_default_timeout(120_000)
        await page.goto(crowded.address(await crowded.running.leader()))
        await page.locator("tbody tr").nth(299).wait_for(state="attached")
        rounds = [await longest_task_ms(browser, page, scroll_and_type) for _ in range(ROUNDS)]
        await go(page, "/pipelines/default/branch-299/-/history")
        await page.locator(".u-series", has_text=re.compile(r"p99\d")).wait_for()
        charts = [await longest_task_ms(browser, page, read_charts) for _ in range(ROUNDS)]
        await page.close()
    print("the longest tasks took", *(f"{one:.0f}" for one in rounds), "ms")
    print("in the history they took", *(f"{one:.0f}" for one in charts), "ms")
    assert min(rounds) < TASK_MAX_MS
    assert min(charts) < TASK_MAX_MS


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_the_history_survives_failovers_and_restarts(
    tmp_path: Path, browser: Any, rewrite: bool
) -> None:
    """It has gaps and no spikes. `--rewrite` retakes its picture."""
    async with shop(tmp_path, SIMPLE % ("returns", "validated", "alerts")) as small:
        running, page = small.running, await browser.new_page()
        leader = await running.leader()
        address = small.address(next(one for one in running.routers if one is not leader))

        async def rates() -> dict[int, float]:
            found = await (await page.request.get(f"{address}/history/default/returns/hour")).json()
            pairs = (
                zip(found["times"], found["columns"]["read"], strict=True)
                if "times" in found
                else ()
            )
            return {at: rate for at, rate in pairs if rate is not None}

        async def measure(points: int) -> dict[int, float]:
            since = time.time() + 10

            async def is_measured() -> bool:
                return (
                    sum(at > since and rate > 0 for at, rate in (await rates()).items()) >= points
                )

            await wait_until(is_measured, "new points", timeout_seconds=120)
            return await rates()

        await measure(2)
        await running.apply_documents(SIMPLE % ("returns", "validated, fraud-check", "alerts"))
        before = await measure(3)
        leader.kill()
        leader.start()
        await measure(3)
        sidecar = running.cluster.processes["shop-sidecar"]
        sidecar.kill()
        sidecar.start()
        after = await measure(3)
        assert before.items() < after.items()
        assert len(after) <= (max(after) - min(after)) // 10 - 1  # Two gaps.
        assert max(after.values()) < 60  # The source emits at most 40 records per second.
        await page.set_viewport_size({"width": 1280, "height": 990})
        await page.goto(f"{address}/#/pipelines/default/returns/-/history")
        for mark in ("Version 2 deployed", "became the leader", "stopped reporting"):
            await page.locator(".marks").get_by_text(mark).first.wait_for()
        await page.locator(".u-series", has_text=re.compile(r"p99\d")).wait_for()
        await page.screenshot(path=(PICTURES if rewrite else tmp_path) / "dashboard-history.png")
        for router in running.routers:
            assert await asyncio.to_thread(router.stop) == 0
        for router in running.routers:
            router.start()
        for router in running.routers:
            await running.caught_up(router)
        assert after.items() <= (await measure(1)).items()
        await page.close()


async def scroll_and_type(page: Any) -> None:
    for way in [400] * 30 + [-400] * 30:
        await page.mouse.wheel(0, way)
        await page.wait_for_timeout(30)
    await page.get_by_role("searchbox").press_sequentially("branch-2", delay=100)
    for _ in "branch-2":
        await page.keyboard.press("Backspace", delay=100)


async def read_charts(page: Any) -> None:
    for period in ("Last day", "Last hour"):
        await page.get_by_role("button", name=period).click()
        for x in range(10, 200, 20):
            await page.locator(".u-over").first.hover(position={"x": x, "y": 20})


async def longest_task_ms(browser: Any, page: Any, use: Callable[[Any], Awaitable[None]]) -> float:
    """Use the page for a few seconds, and return the duration of the longest task.

    The duration is CPU time, because other processes share the machine.
    """
    await browser.start_tracing(page=page, categories=["toplevel", "devtools.timeline"])
    await use(page)
    events = json.loads(await browser.stop_tracing())["traceEvents"]
    threads = Counter((one["pid"], one["tid"]) for one in events if one["name"] == "Layout")
    ((busiest, _),) = threads.most_common(1)
    return max(
        one.get("tdur", 0) / 1000
        for one in events
        if (one["pid"], one["tid"]) == busiest and one["name"] == "ThreadControllerImpl::RunTask"
    )


async def test_what_is_wrong_stands_first_and_is_reached_by_keyboard(page: Any) -> None:
    """Navigates from the list to the diagnosis, to a stage, and back."""
    worst = page.locator("tbody tr:first-child")
    await worst.and_(page.locator(":has(.warn, .bad)")).wait_for()
    await page.keyboard.press("/")
    await page.keyboard.type("click")
    assert await page.locator("tbody tr").count() == 1
    await page.get_by_text("no Transform named 'sessions' is registered").wait_for()
    await page.keyboard.press("Escape")
    await page.keyboard.type("default/orders")
    await page.locator("tbody a").focus()
    await page.keyboard.press("Enter")
    await page.get_by_text("service ledger of stage ledger is slow").first.wait_for()
    await page.locator(".edge-label.flowing").first.wait_for()
    await page.locator(".stage", has_text="validated").press("Enter")
    await page.get_by_role("table", name="Instances of validated").wait_for()
    await page.keyboard.press("Escape")
    await page.get_by_role("table", name="Edges").wait_for()


@pytest.mark.long
async def test_every_page_fits_a_phone_and_is_dark_at_night(page: Any) -> None:
    """No page scrolls horizontally."""
    brightness = "parseInt(getComputedStyle(document.body).backgroundColor.slice(4))"
    assert await page.evaluate(brightness) > 200
    await page.emulate_media(color_scheme="dark")
    assert await page.evaluate(brightness) < 50
    await page.set_viewport_size(PHONE)
    for place, seen in (
        ("/", "clickstream"),
        ("/pipelines/default/orders", "Edges"),
        ("/pipelines/default/orders/orders", "Source orders"),
        ("/pipelines/default/orders/validated/letters", "is not in the catalogue"),
        ("/pipelines/default/orders/validated/records", "Freeze"),
        ("/pipelines/default/returns/validated/logs", "cannot find"),
        ("/pipelines/default/orders/-/history", "Oldest in flight"),
        ("/pipelines/default/orders/-/manifest", "kind: Pipeline"),
        ("/sidecars", "shop-sidecar"),
        ("/cluster", "Router 3"),
    ):
        await go(page, place)
        await page.get_by_text(seen).first.wait_for()
        assert await page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], place


@pytest.mark.long
async def test_a_pipeline_is_paused_and_goes_on(watched: Shop, page: Any) -> None:
    """Pausing asks for confirmation."""
    await go(page, "/pipelines/default/parcels")
    await page.get_by_role("button", name="Pause").click()
    await page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    assert await watched.running.phase("parcels") == "Running"
    await page.get_by_role("button", name="Pause").click()
    await page.get_by_role("dialog").get_by_role("button", name="Pause").click()
    await page.locator(".page-head", has_text="Stopped").wait_for()
    assert await watched.running.phase("parcels") == "Stopped"
    await page.get_by_role("button", name="Resume").click()
    await page.locator(".page-head", has_text="Running").wait_for()


@pytest.mark.long
async def test_a_stage_that_keeps_up_shows_its_rate(page: Any) -> None:
    """The stage usually has no record in flight, but is not idle."""
    await go(page, "/pipelines/default/refunds")
    await page.locator(".stage.sink .figures", has_text="/s").wait_for()
    await go(page, "/pipelines/default/newsletter")
    await page.locator(".stage.sink .figures", has_text="stuck for").wait_for()


@pytest.mark.long
@pytest.mark.servers
async def test_login_actions_and_updates_work_behind_nginx(tmp_path: Path, browser: Any) -> None:
    """Covers TLS, a host name, a path prefix, the proxy's own login and the cluster's pass."""
    proxy, ann = DashboardProxy(tmp_path), Principal(Role.OPERATOR, "ann")
    (tmp_path / "shop.yaml").write_text(PIPELINES)
    documents = [one.canonical() for one in load_manifests([tmp_path / "shop.yaml"]).documents]
    async with secured_router(tmp_path, proxy.settings) as router, router.channel(ann) as channel:
        admin, files = RouterAdminClient(channel), router.credentials(ann).files
        Cluster("conveyor", (router.address,)).write(files.certificate.parent)
        printed = await asyncio.to_thread(
            subprocess.check_output,
            [program("conveyor"), "dashboard"],
            env={**os.environ, "CONVEYOR_IDENTITY": str(files.certificate.parent)},
            text=True,
        )
        assert printed.startswith(f"{proxy.url}#pass=")
        with proxy.running():
            page = await browser.new_page(
                ignore_https_errors=True, http_credentials={"username": USER, "password": PASSWORD}
            )
            page.set_default_timeout(TIMEOUT_MS)
            await page.goto(proxy.url)
            await page.get_by_text("Login required").wait_for()
            await page.goto(printed.strip())  # In the same tab, as the page suggests.
            await page.get_by_text("There are no pipelines yet").wait_for()
            assert "pass=" not in page.url
            await admin.apply(documents)
            await page.get_by_role("link", name="parcels").click()
            await page.get_by_role("button", name="Pause").click()
            await page.get_by_role("dialog").get_by_role("button", name="Pause").click()
            await page.locator(".page-head", has_text="Stopped").wait_for()
            assert not (await admin.pipeline_status("parcels")).summary.enabled
            await page.goto(
                proxy.url.removesuffix("/") + "#/pipelines/default/parcels/priced/letters"
            )
            await page.get_by_text("Cannot list this stage's dead letters").wait_for()
            await page.screenshot(path=tmp_path / "proxy.png")
            await page.close()


@pytest.mark.long
async def test_records_are_seen_as_they_pass(page: Any) -> None:
    """Records are shown as plain text, and can be filtered."""
    await go(page, "/pipelines/default/orders/validated/records")
    records = page.get_by_role("list", name="Records")
    book = records.locator("li", has_text="<b>book</b>").first
    await book.wait_for()
    await records.hover(force=True)  # The list stops moving under the pointer.
    await book.click()
    record = records.locator("li", has=page.locator("details[open]"))
    await record.get_by_label("Payload").get_by_text('"item": "<b>book</b>"').wait_for()
    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}", await record.locator("time").inner_text())
    await page.get_by_role("button", name="Unfreeze").click()
    only = page.get_by_label("Filter records")
    await only.fill('key == "nobody"')
    await only.press("Enter")
    await page.get_by_text("Waiting for records…").wait_for()
    await only.fill("key =")
    await only.press("Enter")
    await page.get_by_role("alert").get_by_text("invalid filter").wait_for()


@pytest.mark.long
async def test_dead_letters_are_looked_at_dropped_and_redriven(watched: Shop, page: Any) -> None:
    """Drops one, redrives several, and redrives the rest once the service is fixed."""
    await go(page, "/pipelines/default/returns/validated/letters")
    letters = page.get_by_role("list", name="Dead letters").locator("li")
    while await letters.count() < 4:
        await page.get_by_role("button", name="Refresh").click()
    first = letters.first
    await first.locator("summary").click()
    await first.get_by_label("Payload").get_by_text('"city": "Köln"').wait_for()

    async def answer(words: str) -> None:
        await page.get_by_role("button", name=words, exact=True).click()
        dialog = page.get_by_role("dialog")
        await dialog.get_by_role("button", name=re.compile("dead letter")).click()

    await first.get_by_role("button", name="Edit payload").click()
    original = await page.get_by_label("Edited payload").input_value()
    for text, result in (("{", "not valid JSON"), (original.replace("Köln", "Bonn"), "Edited by")):
        await page.get_by_label("Edited payload").fill(text)
        await page.get_by_role("button", name="Save").click()
        await first.get_by_text(result).wait_for()
    payload = first.get_by_label("Payload", exact=True)
    assert json.loads(await payload.inner_text()) == json.loads(text)
    await first.get_by_role("button", name="Restore original").click()
    await payload.get_by_text("Köln").wait_for()
    await first.get_by_role("checkbox").check()
    await answer("Drop 1")
    await page.get_by_text("1 dead letter dropped.").wait_for()
    for place in (0, 1):
        await letters.nth(place).get_by_role("checkbox").check()
    watched.fixed.touch()
    await answer("Redrive 2")
    await page.get_by_text("2 of 2 dead letters acknowledged.").wait_for()
    await page.get_by_role("button", name=re.compile("^Redrive all")).click()
    await page.get_by_role("dialog").get_by_role("button", name=re.compile("Redrive")).click()
    await page.get_by_text("This stage has no dead letters.").wait_for()
    assert "no dead letters" in (await watched.running.said("dlq", "ls", "returns"))[1]


@pytest.mark.long
async def test_a_deploy_appears_in_the_manifest_and_the_charts(watched: Shop, page: Any) -> None:
    """The charts zoom together, and show the hour or the day."""
    await watched.running.apply_documents(SIMPLE % ("refunds", "priced, fraud-check", "alerts"))
    await go(page, "/pipelines/default/refunds")
    await page.get_by_role("link", name="Manifest").click()
    await page.locator("ins", has_text="transform: priced").wait_for()
    await page.get_by_label("Version").select_option("1")
    await page.get_by_label("Manifest").filter(has_not_text="priced").wait_for()
    await page.get_by_role("link", name="History").click()
    await page.get_by_text("Version 2 deployed").wait_for()
    await page.locator(".u-series", has_text=re.compile(r"p99\d")).wait_for()
    plot = page.locator(".u-over").first
    await plot.drag_to(plot, source_position={"x": 20, "y": 20})
    await page.get_by_role("button", name="Reset zoom").click()
    await page.get_by_role("button", name="Last day").click()
    await page.get_by_text("One point every 5 min").wait_for()


@pytest.mark.long
async def test_routers_die_while_somebody_looks(watched: Shop, page: Any) -> None:
    """Kills the leader and then the page's own router, after which the page offers another."""
    running = watched.running
    leader = await running.leader()
    mine = next(one for one in running.routers if page.url.startswith(watched.address(one)))
    other = next(one for one in running.routers if one not in (leader, mine))
    await go(page, "/cluster")
    await page.locator(".router.leads").wait_for()
    leader.kill()
    await page.locator(".router.bad").wait_for()
    successor = (await running.leader()).name.replace("router-", "Router ")
    await page.locator(".router.leads", has_text=successor).wait_for()
    mine.kill()
    await page.get_by_text("Lost the connection to this router").wait_for()
    await page.get_by_role("link", name=f"router {other.name[-1]}").click()
    await page.locator(".notice").wait_for()  # One router of three has no quorum.
    assert page.url == f"{watched.address(other)}/#/cluster"
    mine.start()
    await page.locator(".notice").wait_for(state="detached")
