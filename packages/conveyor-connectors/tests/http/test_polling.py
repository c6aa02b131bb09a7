import json
from contextlib import aclosing
from dataclasses import replace

import pytest
from aiohttp import web

from conveyor_connectors import Forbidden, Policy
from conveyor_connectors.http.source import HttpSource
from conveyor_sdk import Busy, Unreadable
from conveyor_sdk.process import redaction

pytestmark = pytest.mark.asyncio

ROWS = [{"id": number} for number in range(7)]
PAGING = {
    "link header": {"type": "link"},
    "link field": {"type": "link", "next": "meta.url"},
    "token": {"type": "token", "next": "meta.token", "parameter": "offset"},
    "offset": {"type": "offset"},
    "page": {"type": "page"},
}


async def paged(request):
    start = int(request.query.get("offset") or 3 * (int(request.query.get("page", 1)) - 1))
    token = start + 3 if start + 3 < len(ROWS) else None
    url = token and f"/?offset={token}"
    body = {"data": ROWS[start : start + 3], "meta": {"url": url, "token": token}}
    return web.json_response(body, headers={"Link": f'<{url}>; rel="next"'} if url else {})


async def read(stage, resume=None, **config):
    events = [one async for one in HttpSource(**config).build(stage)(resume=resume)]
    return [one for one in events if isinstance(one, tuple)]


def values(events):
    return [json.loads(record.value) for record, _ in events]


@pytest.mark.long
@pytest.mark.parametrize("paging", PAGING)
async def test_resuming_from_any_position_misses_nothing(stage, serve_http, paging):
    config = {"url": await serve_http(paged), "records": "data", "paging": PAGING[paging]}
    events = await read(stage, **config)
    assert values(events) == ROWS
    for count, (_, position) in enumerate(events[:-1], 1):
        assert values(await read(stage, position, **config)) == ROWS[count // 3 * 3 :]


async def test_an_expired_token_restarts_the_poll(stage, serve_http):
    async def expiring(request):
        is_old = request.query.get("offset") == "old"
        return web.Response(status=410) if is_old else await paged(request)

    config = {"url": await serve_http(expiring), "records": "data", "paging": PAGING["token"]}
    assert values(await read(stage, [1, None, None, "old"], **config)) == ROWS


@pytest.mark.parametrize("paging", ["link field", "page"])
async def test_endless_paging_is_reported(stage, serve_http, paging):
    async def stuck(request):
        return web.json_response({"data": ROWS, "meta": {"url": "/again"}})

    with pytest.raises(Busy, match="check the settings under paging"):
        await read(stage, url=await serve_http(stuck), records="data", paging=PAGING[paging])


async def test_an_empty_page_that_repeats_its_token_ends_the_poll(stage, serve_http):
    async def repeating(request):
        rows = [] if "offset" in request.query else ROWS
        return web.json_response({"data": rows, "meta": {"token": "last"}})

    url = await serve_http(repeating)
    assert values(await read(stage, url=url, records="data", paging=PAGING["token"])) == ROWS


async def test_an_unsorted_cursor_advances_after_the_last_page(stage, serve_http):
    async def unsorted(request):
        pages = {"1": [{"at": 10}, {"at": 2}], "2": [{"at": 9}]}
        return web.json_response(pages.get(request.query["page"], []))

    cursor = {"field": "at", "parameter": "since"}
    config = HttpSource(url=await serve_http(unsorted), paging={"type": "page"}, cursor=cursor)
    *records, advance = [one async for one in config.build(stage)(resume=None)]
    assert [position[1] for _, position in records] == [None] * 3
    assert advance.position == [1, "10", None, None]


async def test_later_polls_emit_only_new_records_even_at_the_same_time(stage, serve_http):
    early, late = "2025-01-01T12:00:00+02:00", "2025-01-01T11:00:00Z"
    rows = [{"id": 1, "at": early}, {"id": 2, "at": late}, {"id": 3, "at": late}]
    asked = []

    async def growing(request):
        asked.append(request.query.get("since"))
        return web.json_response(rows[: 2 if len(asked) < 3 else 3])

    cursor = {"field": "at", "parameter": "since"}
    source = HttpSource(url=await serve_http(growing), cursor=cursor, interval="10ms").build(stage)
    async with aclosing(source(resume=None)) as events:
        assert values([await anext(events) for _ in rows]) == rows
    assert asked == [None, late, late]


async def test_numbers_are_unchanged_and_a_bad_record_is_one_dead_letter(stage, serve_http):
    async def respond(request):
        return web.Response(text='[{"id": 123456789012345678901234, "x": 0.10}, {"x": 1}]')

    (good, _), (bad, _) = await read(stage, url=await serve_http(respond), key="id")
    assert good.value == b'{"id":123456789012345678901234,"x":0.10}'
    assert good.key == b"123456789012345678901234"
    assert isinstance(bad, Unreadable)
    assert (bad.data, "no 'id' to use as its key" in bad.reason) == (b'{"x":1}', True)


async def test_a_wrong_records_path_names_the_keys(stage, serve_http):
    with pytest.raises(Busy, match=r"no 'items'.*its keys are: data, meta"):
        await read(stage, url=await serve_http(paged), records="items")


async def test_credentials_stay_with_their_origin_and_redirects_obey_the_policy(stage, serve_http):
    seen = []

    async def second(request):
        seen.append((request.headers.get("Authorization"), request.headers.get("X-Team")))
        return web.json_response(ROWS)

    async def first(request):
        await second(request)
        return web.Response(status=302, headers={"Location": elsewhere})

    elsewhere, url = await serve_http(second), await serve_http(first)
    config = {"url": url, "auth": {"token": "t0ken"}, "headers": {"X-Team": "a"}}
    assert values(await read(stage, **config)) == ROWS
    assert seen == [("Bearer t0ken", "a"), (None, None)]
    narrow = replace(stage, policy=Policy(connect=(url.removeprefix("http://"),)))
    with pytest.raises(Forbidden):
        await read(narrow, **config)
    assert len(seen) == 3


async def test_a_revoked_access_token_is_renewed(stage, serve_http):
    issued = []

    async def api(request):
        if request.method == "POST":
            assert request.headers["Authorization"] == "Basic aWQ6c2VjcmV0"
            issued.append(f"token-{len(issued)}")
            return web.json_response({"access_token": issued[-1], "expires_in": "3600"})
        if request.query and request.headers["Authorization"] == "Bearer token-0":
            return web.Response(status=401)
        return await paged(request)

    url = await serve_http(api)
    auth = {"oauth2": {"tokenUrl": url, "clientId": "id", "clientSecret": "secret"}}
    events = await read(stage, url=url, auth=auth, records="data", paging=PAGING["token"])
    assert (values(events), len(issued)) == (ROWS, 2)


@pytest.mark.parametrize("start", ["0", "2025-01-01", "yesterday"])
async def test_a_cursor_drops_neither_equal_records_nor_another_kind(stage, serve_http, start):
    rows = [{"at": 1750000000, "sold": 1}] * 2

    async def respond(request):
        return web.json_response(rows)

    cursor = {"field": "at", "parameter": "since", "start": start}
    events = await read(stage, url=await serve_http(respond), cursor=cursor)
    assert (values(events), events[-1][1][1]) == (rows, "1750000000")


async def test_a_failing_page_number_does_not_repeat_the_earlier_pages(stage, serve_http):
    async def respond(request):
        return web.Response(status=404) if request.query["page"] == "2" else await paged(request)

    config = HttpSource(url=await serve_http(respond), records="data", paging=PAGING["page"])
    with pytest.raises(Busy, match="404"):
        await anext(config.build(stage)(resume=[1, None, None, "2"]))


async def test_a_position_does_not_store_a_secret_from_a_link(stage, serve_http, monkeypatch):
    async def respond(request):
        link = {} if "page" in request.query else {"Link": '<?key=s3cret&page=2>; rel="next"'}
        return web.json_response(ROWS, headers=link)

    monkeypatch.setattr(redaction, "_redactor", redaction.Redactor(["s3cret"]))
    events = await read(stage, url=await serve_http(respond), paging={"type": "link"})
    assert values(events) == ROWS * 2
    assert "s3cret" not in repr([position for _, position in events])
