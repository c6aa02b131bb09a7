"""Clients wait for a slow handshake, but not for a dead host."""

from __future__ import annotations

import asyncio
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

import grpc
import pytest

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.principals import Principal, Role, router_name
from conveyor_grpc.server import ServerOptions
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub

pytestmark = pytest.mark.asyncio
REQUEST = wire.GetRequest(kind="Pipeline", name="flights")
HELD_UP_S = 2.5
"""Longer than the wait for an unresponsive host."""


def get(channel: Any) -> Any:
    return RouterAdminStub(channel).Get


@contextmanager
def vanished() -> Iterator[str]:
    """Yield an unresponsive address, whose accept queue is full."""
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        deaf.listen(0)
        waiting = [socket.socket() for _ in range(4)]
        for one in waiting:
            one.setblocking(False)
            one.connect_ex(deaf.getsockname())
        time.sleep(0.05)
        yield f"127.0.0.1:{deaf.getsockname()[1]}"
        for one in waiting:
            one.close()


async def test_a_host_that_has_gone_is_left_before_the_connection_times_out(
    serve: Any, found: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A non-repeatable call still has time to try another router."""
    for timeout in ("CONNECT_TIMEOUT_S", "HANDSHAKE_MAX_S"):
        monkeypatch.setattr(f"conveyor_grpc.channel.{timeout}", 600.0)

    async def answer(context: Any) -> Any:
        return found

    well, _ = await serve(answer)
    with vanished() as gone:
        async with LeaderChannel([gone, well.address]) as channel:
            channel._leader = gone
            # By default gRPC would try to connect for 20 seconds.
            assert await channel.call(get, REQUEST, timeout_s=15) == found


@asynccontextmanager
async def held_up(address: str, hellos: Counter[str]) -> AsyncIterator[str]:
    """Yield the address of a proxy that delays and counts handshakes."""
    host, _, port = address.rpartition(":")

    async def pass_on(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await source.read(65_536):
                target.write(data)
        target.close()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not (hello := await reader.read(65_536)):
            writer.close()
            return
        hellos[address] += 1
        await asyncio.sleep(HELD_UP_S)
        answers, server = await asyncio.open_connection(host, int(port))
        server.write(hello)
        await asyncio.gather(pass_on(reader, server), pass_on(answers, writer))

    way = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{way.sockets[0].getsockname()[1]}"
    finally:
        way.close()


@pytest.mark.long
async def test_a_router_that_is_slow_to_shake_hands_does_so_once(serve: Any, found: Any) -> None:
    """Clients do not move to the next router, which is equally busy."""
    authority = Authority.create(time.time())

    def present(principal: Principal) -> Presented:
        key = new_key()
        chain = authority.issue(principal, key.public_key(), "conveyor", time.time())
        return Presented(authority.pem, key_pem(key), chain)

    router = present(Principal(Role.ROUTER, "1"))
    credentials = grpc.ssl_server_credentials(
        [(router.key, router.chain)], router.authorities, require_client_auth=True
    )

    async def answer(context: Any) -> Any:
        return found

    hellos: Counter[str] = Counter()
    async with AsyncExitStack() as stack:
        ways = []
        for _ in range(3):
            server, _ = await serve(answer, ServerOptions(credentials=credentials))
            ways.append(await stack.enter_async_context(held_up(server.address, hellos)))
        clients = [
            LeaderChannel(
                ways,
                # Different options keep them from sharing a connection.
                message_bytes_max=1_000_000 + number,
                security=CallSecurity(router_name("conveyor"), lambda one=own: one),
            )
            for number in range(5)
            for own in [present(Principal(Role.SIDECAR, f"shop-{number}", "shop"))]
        ]
        for client in clients:
            await stack.enter_async_context(client)
        calls = [one.call(get, REQUEST, timeout_s=10, repeatable=True) for one in clients]
        assert await asyncio.gather(*calls) == [found] * len(clients)
    assert hellos.total() == len(clients)
