"""One short nemesis run with five Raft nodes; `nox -s nemesis` does thirty.

The fault injectors are tested first, because a drop rule that dropped nothing would make every
history pass.
"""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import namespaces, wall_clock
from harness.namespaces import Host, network
from harness.nemesis import run
from harness.raft_hosts import UNKNOWN_LATE, RaftHost
from harness.register_clients import RegisterClients

PACKETS = 1_000
PORT = 9
SECONDS = 12.0


@pytest.fixture(autouse=True, scope="module")
def possible() -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)


@pytest.fixture
def sockets() -> Iterator[list[tuple[Host, socket.socket]]]:
    with ExitStack() as stack:
        ends = []
        for host in stack.enter_context(network(3)):
            end = host.within(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            stack.enter_context(end)
            end.bind((host.address, PORT))
            end.settimeout(0.3)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
            ends.append((host, end))
        yield ends


def arrived(start: tuple[Host, socket.socket], to: tuple[Host, socket.socket]) -> int:
    """Send packets from one host to another; return how many arrive."""
    for _ in range(PACKETS):
        start[1].sendto(b"x", (to[0].address, PORT))
    for number in range(PACKETS):
        try:
            to[1].recv(1)
        except TimeoutError:
            return number
    return PACKETS


def test_packets_are_dropped_in_the_directions_that_were_said(
    sockets: list[tuple[Host, socket.socket]],
) -> None:
    """Drop rules affect only the given direction and share, and can be removed."""
    one, two, three = sockets
    assert arrived(one, two) == arrived(two, one) == PACKETS
    two[0].filter.drop({one[0].address: 100})
    assert (arrived(one, two), arrived(two, one), arrived(three, two)) == (0, PACKETS, PACKETS)
    two[0].filter.drop({one[0].address: 30, three[0].address: 100})
    assert 0.6 * PACKETS < arrived(one, two) < 0.8 * PACKETS
    assert arrived(three, two) == 0
    two[0].filter.drop({})
    assert arrived(one, two) == arrived(three, two) == PACKETS


def test_a_network_leaves_nothing_behind() -> None:
    """Namespaces are deleted even if the block raises."""
    with pytest.raises(ZeroDivisionError), network(2) as hosts:
        names = [host.name for host in hosts]
        assert all(Path("/run/netns", name).exists() for name in names)
        raise ZeroDivisionError
    assert not any(Path("/run/netns", name).exists() for name in names)


class Silent(RaftHost):
    """A node that never responds."""

    clients: RegisterClients

    def __init__(self) -> None:
        self.node_id = 1

    async def ask(self, *command: object, seconds: float) -> dict[str, object]:
        """Stop the clients, and report an unknown outcome."""
        self.clients.stop()
        return UNKNOWN_LATE


@pytest.mark.asyncio
async def test_what_a_client_does_not_learn_is_recorded_as_unknown() -> None:
    """The last operation is recorded too, since it may take effect after the clients stop."""
    node = Silent()
    node.clients = RegisterClients([node], random.Random(1), ("local",))
    await node.clients.run(1)
    (operation,) = node.clients.history
    assert operation.returned is None


@pytest.mark.long
@pytest.mark.asyncio
async def test_histories_under_harm_are_linearizable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The history is linearizable under partitions, loss, pauses, kills and clock jumps."""
    library = wall_clock.build(tmp_path)
    if isinstance(library, str):
        with capsys.disabled():
            print(f"\nskipped: {library}")
    shim = library if isinstance(library, Path) else None
    seed = int(os.environ.get("NEMESIS_SEED") or random.SystemRandom().randrange(1_000_000))
    report = await run(seed, SECONDS, tmp_path, library=shim)
    assert report.good, f"{report}\nthe same harm again: NEMESIS_SEED={seed}"
    assert report.operations > 30
