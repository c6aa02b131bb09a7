"""Pieces arrive complete and in order, however little the socket accepts at a time."""

import asyncio
import random
import socket
from collections.abc import Callable

import pytest

from conveyor_sdk.carrier.piece_writer import PieceWriter


class Writing(asyncio.Protocol):
    """A minimal protocol for a `PieceWriter` that counts calls of `resume_writing`."""

    writer: PieceWriter
    resumed = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.writer = PieceWriter(transport)

    def resume_writing(self) -> None:
        self.resumed += 1
        self.writer.resume()


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        near = socket.create_connection(server.getsockname())
        far, _ = server.accept()
        return near, far


@pytest.mark.long
@pytest.mark.parametrize("pair", [socket.socketpair, tcp_pair])
def test_pieces_arrive_in_their_order(
    pair: Callable[[], tuple[socket.socket, socket.socket]],
) -> None:
    """Empty, small and large pieces arrive in order across partial writes."""
    chance = random.Random(7)
    pieces = [chance.randbytes(chance.choice([0, 1, 700, 30_000, 900_000])) for _ in range(60)]
    pieces += [b"x" * (n % 3) for n in range(2_000)]

    async def exchange() -> tuple[bytes, Writing]:
        near, far = pair()
        far.setblocking(False)
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_connection(Writing, sock=near)
        for place in range(0, len(pieces), 7):
            protocol.writer.write(*pieces[place : place + 7])
        assert protocol.writer.unsent > 0
        came = bytearray()
        while len(came) < sum(map(len, pieces)):
            came += await loop.sock_recv(far, 100_000)
        assert protocol.writer.unsent == 0
        protocol.transport.close()
        far.close()
        return bytes(came), protocol

    came, protocol = asyncio.run(exchange())
    assert came == b"".join(pieces)
    assert protocol.resumed


def test_a_piece_that_changes_later_arrives_as_it_was() -> None:
    """The sender may reuse its buffer."""

    async def exchange() -> bytes:
        near, far = socket.socketpair()
        far.setblocking(False)
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_connection(Writing, sock=near)
        buffer = bytearray(b"a" * 2_000_000)
        protocol.writer.write(buffer)
        buffer[:] = b"b" * len(buffer)
        came = bytearray()
        while len(came) < len(buffer):
            came += await loop.sock_recv(far, 100_000)
        protocol.transport.close()
        far.close()
        return bytes(came)

    assert set(asyncio.run(exchange())) == set(b"a")


def test_nothing_is_written_once_the_other_side_is_gone() -> None:
    """A write to a closed peer ends in `connection_lost`, and later writes do not raise."""

    async def exchange() -> None:
        near, far = socket.socketpair()
        lost = asyncio.get_running_loop().create_future()
        _, protocol = await asyncio.get_running_loop().create_connection(Writing, sock=near)
        protocol.connection_lost = lost.set_result  # type: ignore[method-assign]
        far.close()
        protocol.writer.write(b"x" * 1_000_000)
        async with asyncio.timeout(5):
            await lost
        protocol.writer.write(b"more")

    asyncio.run(exchange())
