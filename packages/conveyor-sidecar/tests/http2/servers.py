"""Test servers, each run as its own process: `servers.py aio|sync [PORT]`.

A server prints its port. `Echo` returns its input. `Fail` ends with the status that its first
message names. `Flood` sends the requested number and size of messages, and prints each number.
`Idle` echoes one message and then stops reading.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import grpc.aio

OPTIONS = [
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.keepalive_time_ms", 100),
    ("grpc.keepalive_timeout_ms", 2_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 100),
    ("grpc.http2.max_pings_without_data", 0),
]


def failure(request: bytes) -> tuple[grpc.StatusCode, str]:
    name, _, text = request.decode().partition(" ")
    return grpc.StatusCode[name], text


class Aio:
    """Handlers for `grpc.aio`."""

    async def echo(self, requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def fail(self, requests: AsyncIterator[bytes], context) -> AsyncIterator[bytes]:
        request = await anext(requests)
        yield request
        context.set_trailing_metadata((("reason", "asked"), ("reason-bin", b"\0\xff")))
        await context.abort(*failure(request))

    async def flood(self, requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
        count, size = map(int, (await anext(requests)).split())
        for number in range(count):
            yield bytes(size)
            print(number, flush=True)

    async def idle(self, requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
        yield await anext(requests)
        await asyncio.Event().wait()


class Sync:
    """Handlers for the threaded server."""

    def echo(self, requests: Iterator[bytes], _: object) -> Iterator[bytes]:
        yield from requests

    def fail(self, requests: Iterator[bytes], context) -> Iterator[bytes]:
        request = next(requests)
        yield request
        context.set_trailing_metadata((("reason", "asked"), ("reason-bin", b"\0\xff")))
        context.abort(*failure(request))


def add(server, handlers: object) -> int:
    methods = {
        name.title(): grpc.stream_stream_rpc_method_handler(getattr(handlers, name))
        for name in ("echo", "fail", "flood", "idle")
        if hasattr(handlers, name)
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("T", methods),))
    return server.add_insecure_port(sys.argv[2] if len(sys.argv) > 2 else "127.0.0.1:0")


async def main() -> None:
    server = grpc.aio.server(options=OPTIONS)
    port = add(server, Aio())
    await server.start()
    print(port, flush=True)
    await server.wait_for_termination()


if __name__ == "__main__":
    if sys.argv[1] == "aio":
        asyncio.run(main())
    else:
        threads = grpc.server(ThreadPoolExecutor(40), options=OPTIONS)
        bound = add(threads, Sync())
        threads.start()
        print(bound, flush=True)
        threads.wait_for_termination()
