"""Incomplete join requests, sent from a second loopback address."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.identity.call_security import CallSecurity

ELSEWHERE = "127.0.0.9"


@asynccontextmanager
async def half_sent_joins(router: str, security: CallSecurity, count: int) -> AsyncIterator[None]:
    """Hold `count` join requests open without sending their bodies."""

    async def never() -> AsyncIterator[bytes]:
        await asyncio.Event().wait()
        yield b""

    def join(channel: grpc.aio.Channel) -> Any:
        call = channel.stream_unary("/conveyor.control.v1.IdentityService/Join")
        return lambda _, timeout: call(never(), timeout=timeout)

    async with (
        _from_elsewhere(router) as address,
        LeaderChannel([address], security=security) as channel,
    ):
        stuck = [
            asyncio.create_task(channel.call_any(join, None, timeout_s=60))  # type: ignore[arg-type]
            for _ in range(count)
        ]
        await asyncio.sleep(1)
        try:
            yield
        finally:
            for one in stuck:
                one.cancel()
            await asyncio.gather(*stuck, return_exceptions=True)


@asynccontextmanager
async def _from_elsewhere(address: str) -> AsyncIterator[str]:
    """Yield the address of a relay that connects to `address` from `ELSEWHERE`."""
    host, _, port = address.rpartition(":")

    ends: list[asyncio.StreamWriter] = []
    relaying: set[asyncio.Task[None] | None] = set()

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        while data := await source.read(65_536):
            target.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relaying.add(asyncio.current_task())
        near, far = await asyncio.open_connection(host, int(port), local_addr=(ELSEWHERE, 0))
        ends.extend((writer, far))
        await asyncio.gather(copy(reader, far), copy(near, writer), return_exceptions=True)

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        for one in ends:
            one.transport.abort()
        await asyncio.wait(filter(None, relaying), timeout=10)
