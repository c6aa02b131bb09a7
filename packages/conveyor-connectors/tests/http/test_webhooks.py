import asyncio
import hmac
import socket
from contextlib import asynccontextmanager

import aiohttp
import pytest
from multidict import CIMultiDict
from tenacity import AsyncRetrying, stop_after_delay, wait_fixed

from conveyor_connectors.http.signatures import Signature
from conveyor_connectors.http.source import HttpSource
from conveyor_sdk import PushError
from conveyor_sdk.handlers.push_source import PushContext


@asynccontextmanager
async def receiving(stage, emit, **config):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    source = HttpSource(listen=address, **config).build(stage)
    serving = asyncio.create_task(source(ctx=PushContext(emit)))
    async with aiohttp.ClientSession(f"http://{address}") as session:

        async def post(body, **headers):
            async with session.post("/", data=body, headers=headers) as response:
                return response.status

        async for attempt in AsyncRetrying(stop=stop_after_delay(30), wait=wait_fixed(0.01)):
            with attempt:
                (await session.get("/")).close()
        try:
            yield post
        finally:
            serving.cancel()
            await asyncio.wait([serving])


@pytest.mark.asyncio
async def test_the_response_waits_for_the_acknowledgement(stage):
    emitted, acknowledged = asyncio.Queue(), asyncio.Event()

    async def emit(record):
        await emitted.put(record)
        await acknowledged.wait()

    async with receiving(stage, emit, key="id", copyHeaders=["Event"]) as post:
        request = asyncio.create_task(post(b'[{"id": 1}, {"id": 2}]', Event="push", Cookie="c"))
        records = [await emitted.get(), await emitted.get()]
        assert not request.done()
        acknowledged.set()
        assert await request == 200
    assert [(one.key, one.headers) for one in records] == [
        (key, {"event": "push"}) for key in (b"1", b"2")
    ]


@pytest.mark.asyncio
async def test_only_signed_valid_and_acknowledged_requests_succeed(stage):
    emitted = []

    async def emit(record):
        if record.value == b'"lost"':
            raise PushError("timed out")
        emitted.append(record.value)

    def signed(body):
        return {"X-Hub-Signature-256": "sha256=" + hmac.digest(b"s", body, "sha256").hex()}

    async with receiving(stage, emit, signature={"secret": "s"}, maxBody="1KiB") as post:
        for body, status in {
            b'{ "a": 1 }': 200,
            b"{": 400,
            b'"lost"': 503,
            b"1" * 2000: 413,
        }.items():
            assert await post(body, **signed(body)) == status
        assert await post(b'{"a":1}', **signed(b'{ "a": 1 }')) == 401
        assert await post(b'{"a":1}') == 401
    assert emitted == [b'{"a":1}']


def test_signed_timestamps_expire():
    # The secret and the signature are the test vector of the Standard Webhooks libraries.
    standard = Signature(
        scheme="standard-webhooks", secret="whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
    )
    body, time = b'{"test": 2432232314}', 1614265330
    digest = hmac.digest(b"whsec_s", f"{time}.".encode() + body, "sha256").hex()
    headers = CIMultiDict(
        {
            "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
            "webhook-timestamp": str(time),
            "webhook-signature": "v1,AAAA v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
            "stripe-signature": f"t={time},v1={digest},v0=00",
        }
    )
    for signature in (standard, Signature(scheme="stripe", secret="whsec_s")):
        assert signature.verifies(headers, body, time + 299)
        assert not signature.verifies(headers, body, time + 301)
        assert not signature.verifies(headers, body + b" ", time)
        assert not signature.verifies({}, body, time)
