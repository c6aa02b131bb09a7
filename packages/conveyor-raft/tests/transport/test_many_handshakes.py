"""Many concurrent handshakes with a server whose certificate is being renewed.

The server runs in its own process, because gRPC aborts the process if it is given a new certificate
at every handshake.
"""

from __future__ import annotations

import socket
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from conveyor_raft.testing.certificates import Authority
from conveyor_raft.transport.tls_identity import BEGUN_S

SERVER = """
import asyncio, sys, time
from pathlib import Path
import grpc
from conveyor_raft.transport.tls_identity import self_renewing

key, chain, believed = (Path(path).read_bytes() for path in sys.argv[1:4])

def newest():
    return int(time.monotonic() / float(sys.argv[4])), bytes(bytearray(believed))

def configuration(served):
    return grpc.ssl_server_certificate_configuration([(key, chain)], served[1])

async def serve():
    server = grpc.aio.server()
    port = server.add_secure_port("127.0.0.1:0", self_renewing(newest, configuration))
    await server.start()
    print(port, flush=True)
    await server.wait_for_termination()

asyncio.run(serve())
"""
CLIENTS, SECONDS = 12, 3.0


def files_and_context(folder: Path) -> tuple[list[str], ssl.SSLContext]:
    """Return the server's file paths and the clients' TLS context."""
    tls = Authority().write(folder, 1)
    context = ssl.create_default_context(cafile=tls.ca)
    context.check_hostname = False
    context.load_cert_chain(tls.certificate, tls.key)
    context.set_alpn_protocols(["h2"])
    return [str(path) for path in (tls.key, tls.certificate, tls.ca)], context


@pytest.mark.long
@pytest.mark.processes
def test_a_server_lives_through_many_handshakes_at_once(tmp_path: Path) -> None:
    """The server survives concurrent handshakes during certificate renewals."""
    files, context = files_and_context(tmp_path)
    made = [0] * CLIENTS
    with subprocess.Popen(
        [sys.executable, "-c", SERVER, *files, "1"], stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout is not None
        port, until = int(server.stdout.readline()), time.monotonic() + SECONDS

        def connect(number: int) -> None:
            while time.monotonic() < until and server.poll() is None:
                with (
                    socket.create_connection(("127.0.0.1", port), timeout=10) as plain,
                    context.wrap_socket(plain),
                ):
                    made[number] += 1

        clients = [threading.Thread(target=connect, args=(number,)) for number in range(CLIENTS)]
        for client in clients:
            client.start()
        for client in clients:
            client.join()
        died = server.poll()
        server.terminate()
    assert died is None
    assert all(made)


@pytest.mark.processes
def test_a_new_certificate_holds_up_nobody_who_comes_alone(tmp_path: Path) -> None:
    """A renewal delays a handshake only if another one has just started."""
    files, context = files_and_context(tmp_path)
    took = []
    with subprocess.Popen(
        [sys.executable, "-c", SERVER, *files, "0.001"], stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout is not None
        port = int(server.stdout.readline())
        for _ in range(6):
            time.sleep(1.5 * BEGUN_S)
            began = time.monotonic()
            with (
                socket.create_connection(("127.0.0.1", port), timeout=10) as plain,
                context.wrap_socket(plain),
            ):
                took.append(time.monotonic() - began)
        server.terminate()
    assert min(took) < BEGUN_S
