"""Calls that are dropped before their handler starts."""

import asyncio
import gc
import threading
import warnings
from functools import partial

import pytest

from conveyor_sdk import transform
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.wire import record_pb2, transform_pb2


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_call_that_never_began_leaves_nothing_behind(monkeypatch):
    """Shutdown leaves no unawaited coroutine for calls that wait for a thread or a slot."""
    begun, release = threading.Event(), threading.Event()

    @transform(name="slow", concurrency=2)
    def slow(value: bytes) -> bytes:
        begun.set()
        release.wait(10)
        return value

    monkeypatch.setattr("conveyor_sdk._runtime.workers.THREADS_MAX", 1)
    workers = Workers([slow])
    message = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"x")])
    request = TransformRequest.parse(message.SerializeToString())
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        calls = [
            asyncio.create_task(workers.answer(slow, partial(slow.answer, request)))
            for _ in range(3)
        ]
        await asyncio.to_thread(begun.wait, 10)
        workers.close()
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        del calls
        gc.collect()
        release.set()
