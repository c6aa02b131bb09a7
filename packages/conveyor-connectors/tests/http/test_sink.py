import json

import pytest
from aiohttp import web

from conveyor_connectors.http.sink import HttpSink
from conveyor_sdk import Busy, Context, Partial, Record, Reject, Retry
from conveyor_sdk.process import redaction

pytestmark = pytest.mark.asyncio


def context(count):
    return Context("p", "s", 1, {}, "sidecar", 1, [bytes([index]) * 16 for index in range(count)])


@pytest.mark.parametrize(
    ("status", "outcome"),
    [(302, Busy), (401, Busy), (404, Busy), (503, Busy), (500, Retry), (400, Reject), (409, None)],
)
async def test_what_a_status_means(stage, serve_http, status, outcome):
    keys = []

    async def respond(request):
        keys.append(request.headers["Idempotency-Key"])
        return web.Response(status=status, text="because")

    url = await serve_http(respond)
    send = HttpSink(url=f"{url}/in?key=hidden", statuses={"409": "accept"}).build(stage)
    async with stage.resources:
        if outcome is None:
            await send(Record(b"{}"), context(1))
        else:
            with pytest.raises(outcome, match=f"{url}/in responded with {status}: because"):
                await send(Record(b"{}"), context(1))
    assert keys == ["00" * 16]


async def test_no_request_is_sent_before_retry_after(stage, serve_http):
    requests = []

    async def limited(request):
        requests.append(request)
        return web.Response(status=429, headers={"Retry-After": "600"})

    send = HttpSink(url=await serve_http(limited)).build(stage)
    async with stage.resources:
        for _ in range(3):
            with pytest.raises(Busy, match="429") as raised:
                await send(Record(b"{}"), context(1))
            assert 300 < raised.value.after <= 600
    assert len(requests) == 1


async def test_a_batch_is_split_until_the_bad_records_are_found(stage, serve_http):
    written = []

    async def picky(request):
        values = json.loads(await request.read())
        status = 413 if len(values) > 4 else 400 if 3 in values else 503 if 9 in values else 200
        written.extend(values if status == 200 else [])
        return web.Response(status=status)

    records = [Record(b"not JSON"), *(Record(b"%d" % number) for number in range(1, 13))]
    send = HttpSink(url=await serve_http(picky), format="array").build(stage)
    async with stage.resources:
        with pytest.raises(Partial) as raised:
            await send(records, context(13))
    failures = {index: type(error) for index, error in raised.value.failures.items()}
    assert written == [1, 2, 4, 5, 6]
    assert failures == {0: Reject, 3: Reject} | dict.fromkeys(range(7, 13), Busy)


async def test_a_reason_has_no_part_of_a_secret(stage, serve_http, monkeypatch):
    async def echo(request):
        return web.Response(status=400, text="x" * 190 + "hidden-token-0123")

    url = f"{await serve_http(echo)}/hooks/hidden?wait=true"
    monkeypatch.setattr(redaction, "_redactor", redaction.Redactor([url, "hidden-token-0123"]))
    send = HttpSink(url=url).build(stage)
    async with stage.resources:
        with pytest.raises(Reject, match="responded with 400") as raised:
            await send(Record(b"{}"), context(1))
    assert "hidden" not in raised.value.reason
