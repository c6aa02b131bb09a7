"""Names are resolved, and an unresponsive name server does not delay shutdown."""

import asyncio
import os
import subprocess
import sys

import pytest

from conveyor_grpc.event_loop import run_process

PROGRAM = """
import asyncio, socket, time
from conveyor_grpc.event_loop import run_process

socket.getaddrinfo = lambda *_, **__: time.sleep(60)  # a name server that does not answer

async def main():
    try:
        async with asyncio.timeout(0.1):
            await asyncio.open_connection("router-1.example", 1)
    except TimeoutError:
        print("given up")

run_process(main())
"""


def test_names_are_looked_up() -> None:
    """Connections by name work, and resolution errors reach the caller."""

    async def main() -> None:
        server = await asyncio.start_server(lambda _, writer: writer.close(), "localhost", 0)
        port = server.sockets[0].getsockname()[1]
        _, writer = await asyncio.open_connection("localhost", port)
        writer.close()
        server.close()
        with pytest.raises(OSError):
            await asyncio.open_connection("", "no such service")

    run_process(main())


@pytest.mark.processes
def test_a_name_server_that_does_not_answer_does_not_hold_up_the_end() -> None:
    """The process would wait for asyncio's own thread pool."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        env=dict(os.environ),
        capture_output=True,
        text=True,
        timeout=50,
        check=True,
    )
    assert done.stdout == "given up\n"
