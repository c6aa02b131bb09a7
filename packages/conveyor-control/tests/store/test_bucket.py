"""A failing bucket: the store never reports more than it knows."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import obstore.store
import pytest

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.bucket import BucketStore
from conveyor_control.store.s3 import s3_store

pytestmark = pytest.mark.asyncio

Answer = Callable[[bytes, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def server(answer: Answer, timeout: float = 5.0) -> AsyncIterator[BucketStore]:
    """Yield a store whose loopback server responds to each request with `answer`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await answer(await reader.readuntil(b"\r\n\r\n"), writer)
        except asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()

    listening = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = listening.sockets[0].getsockname()
    try:
        yield s3_store(f"s3://control?endpoint=http://{host}:{port}", timeout=timeout)
    finally:
        listening.close()


def status(line: str, body: str = "") -> Answer:
    async def answer(_: bytes, writer: asyncio.StreamWriter) -> None:
        head = f"HTTP/1.1 {line}\r\ncontent-length: {len(body)}\r\nconnection: close\r\n\r\n"
        writer.write((head + body).encode())
        await writer.drain()

    return answer


async def silence(_: bytes, __: asyncio.StreamWriter) -> None:
    await asyncio.sleep(3)


async def hang_up(_: bytes, __: asyncio.StreamWriter) -> None:
    return


@pytest.mark.long
@pytest.mark.parametrize(
    "answer",
    [
        hang_up,
        status("500 Internal Server Error"),
        status("502 Bad Gateway", "upstream says status code: 403"),
        status("503 Slow Down"),
    ],
)
async def test_a_put_that_the_server_may_have_taken_is_unknown(answer: Answer) -> None:
    async with server(answer) as store:
        with pytest.raises(UnknownOutcome, match="a/b"):
            await store.create("a/b", b"")
        with pytest.raises(StoreUnavailable):
            await store.read("a/b")


async def test_a_server_that_does_not_answer_is_not_waited_for() -> None:
    async with server(silence, timeout=0.1) as store:
        with pytest.raises(UnknownOutcome):
            await store.create("a/b", b"")
        for call in (store.read("a/b"), store.list("a/"), store.delete(["a/b"])):
            with pytest.raises(StoreUnavailable):
                await call


@pytest.mark.parametrize("line", ["400 Bad Request", "403 Forbidden", "404 Not Found"])
async def test_a_put_that_the_server_refuses_has_surely_changed_nothing(line: str) -> None:
    async with server(status(line)) as store:
        with pytest.raises(StoreUnavailable):
            await store.create("a/b", b"")


async def test_nobody_listens() -> None:
    async with server(hang_up) as store:
        pass
    with pytest.raises(StoreUnavailable):
        await store.create("a/b", b"")


async def test_a_conflict_without_an_object_is_tried_again_later() -> None:
    """S3 responds with 409 while a delete or another put of the key is in progress."""

    async def answer(request: bytes, writer: asyncio.StreamWriter) -> None:
        line = "409 Conflict" if request.startswith(b"PUT") else "404 Not Found"
        await status(line)(request, writer)

    async with server(answer) as store:
        with pytest.raises(StoreUnavailable, match="concurrent writes"):
            await store.create("a/b", b"")


async def test_a_server_that_ignores_conditions_is_refused() -> None:
    """A server that ignores conditional puts is rejected, because it would allow two leaders."""
    async with server(status('200 OK\r\netag: "1"')) as store:
        with pytest.raises(StoreUnavailable, match="If-None-Match"):
            await store.create("a/b", b"")


async def test_a_bucket_that_does_not_exist_is_no_empty_one(s3_endpoint: str) -> None:
    store = s3_store(f"s3://nowhere?endpoint={s3_endpoint}")
    with pytest.raises(StoreUnavailable, match="NoSuchBucket"):
        await store.read("a/b")
    with pytest.raises(StoreUnavailable, match="NoSuchBucket"):
        await store.create("a/b", b"")
    with pytest.raises(StoreUnavailable, match="NoSuchBucket"):
        await store.list("a/")


async def test_a_store_that_repeats_puts_unseen_is_refused() -> None:
    """A client that retries puts is rejected, because it would see its own object as a conflict."""
    with pytest.raises(ValueError, match="max_retries"):
        BucketStore(obstore.store.S3Store("control", config={"skip_signature": True}))


@pytest.mark.long
@pytest.mark.processes
async def test_a_process_may_end_right_after_a_call() -> None:
    """A process exits cleanly right after a store call.

    See https://github.com/PyO3/pyo3-async-runtimes/issues/40, which aborted one process in six.
    """
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        program = f"""
import asyncio
from conveyor_control.errors import StoreUnavailable
from conveyor_control.store.urls import open_store
store = open_store("s3://control?endpoint=http://127.0.0.1:{silent.getsockname()[1]}")
try:
    asyncio.run(store.list(""))
except StoreUnavailable:
    raise SystemExit(7)
"""
        for _ in range(12):
            process = await asyncio.create_subprocess_exec(sys.executable, "-c", program)
            assert await process.wait() == 7


@pytest.mark.long
async def test_racing_creators_survive_connections_that_the_server_closes(s3_endpoint: str) -> None:
    """MinIO closes a connection after it rejects a conditional put."""
    store = s3_store(f"s3://control/race?endpoint={s3_endpoint}")
    for number in range(40):
        creations = [store.create(f"{number}", b"%d" % one * 100) for one in range(8)]
        outcomes = await asyncio.gather(*creations)
        assert outcomes.count(True) == 1
        assert await store.read(f"{number}") == b"%d" % outcomes.index(True) * 100
