"""The HTTP/2 client against third-party servers, compared with `grpc.aio`."""

from __future__ import annotations

import asyncio
import atexit
import functools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_sidecar.http2 import client as client_module
from conveyor_sidecar.http2.client import Http2Call, Http2Client, NotUsableError
from conveyor_sidecar.http2.connection import WINDOW_BYTES

HERE = Path(__file__).parent
NODE = Path(__file__).parents[4] / "examples" / "node"
JARS = Path("/usr/share/java")
KINDS = [
    "aio",
    "sync",
    "node",
    pytest.param("go", marks=pytest.mark.long),
    pytest.param("java", marks=pytest.mark.long),
]
MESSAGE_BYTES_MAX = 16 * 1024 * 1024
SIZES = (0, 1, 16_383, 16_384, 16_385, 4 * 1024 * 1024, 100_000, 0)

Process = asyncio.subprocess.Process
Started = tuple[Process, str]


def command(kind: str) -> list[str]:
    """Return the command that starts a server, or skip the test if it is not installed."""
    if kind == "node":
        return node()
    if kind == "go":
        return [go()]
    if kind == "java":
        return java()
    return [sys.executable, str(HERE / "servers.py"), kind]


def node() -> list[str]:
    """Return the Node.js command, which needs `npm install` in examples/node."""
    if shutil.which("node") is None:
        pytest.skip("node is not installed")
    found = subprocess.run(
        ["node", "-e", "require('@grpc/grpc-js')"], cwd=NODE, capture_output=True, check=False
    )
    if found.returncode:
        pytest.skip("@grpc/grpc-js is neither in examples/node nor on NODE_PATH")
    return ["node", "-e", (HERE / "servers.js").read_text()]


@functools.cache
def go() -> str:
    """Build the Go server and return its path.

    It needs Debian's golang-go and golang-google-grpc-dev.
    """
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    program = str(Path(tempfile.mkdtemp()) / "servers")
    atexit.register(shutil.rmtree, Path(program).parent)
    places = {"GO111MODULE": "off", "GOPATH": os.environ.get("GOPATH", "/usr/share/gocode")}
    built = subprocess.run(
        ["go", "build", "-o", program, str(HERE / "servers.go")],
        env={**os.environ, **places},
        capture_output=True,
        text=True,
        check=False,
    )
    if "cannot find package" in built.stderr:
        pytest.skip("google.golang.org/grpc is not on GOPATH")
    assert built.returncode == 0, built.stderr
    return program


def java() -> list[str]:
    """Return the Java command.

    It needs Debian's default-jdk-headless, libgrpc-java, libnetty-java and libperfmark-java.
    """
    if shutil.which("java") is None or not (JARS / "grpc-netty.jar").exists():
        pytest.skip("Java or its gRPC is not installed")
    names = ("grpc-[acn]*", "guava", "error_prone_annotations", "perfmark*", "netty-[bchrt]*")
    jars = [str(jar) for name in names for jar in JARS.glob(f"{name}.jar")]
    return ["java", "-cp", ":".join(jars), str(HERE / "Servers.java")]


@asynccontextmanager
async def started(kind: str, *arguments: str) -> AsyncIterator[Started]:
    process = await asyncio.create_subprocess_exec(
        *command(kind), *arguments, stdout=asyncio.subprocess.PIPE, cwd=NODE
    )
    try:
        assert process.stdout is not None
        port = int(await process.stdout.readline())
        yield process, f"127.0.0.1:{port}"
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@asynccontextmanager
async def connected(endpoint: str) -> AsyncIterator[Http2Client]:
    client = await Http2Client.connect(endpoint, message_bytes_max=MESSAGE_BYTES_MAX)
    try:
        yield client
    finally:
        client.close()


@pytest.fixture(autouse=True)
def patience(monkeypatch) -> None:
    """Extend the greeting timeout, because a new Java server takes seconds to accept."""
    monkeypatch.setattr(client_module, "GREETING_S", 20.0)


@pytest_asyncio.fixture
async def aio() -> AsyncIterator[Started]:
    async with started("aio") as server:
        yield server


async def rest(call: Http2Call) -> list[bytes]:
    messages = []
    while isinstance(message := await call.read(), bytes):
        messages.append(message)
    assert message is grpc.aio.EOF
    return messages


async def echoed(client: Http2Client, messages: list[bytes]) -> None:
    """Write and read concurrently, half-close, and check that all messages are echoed."""
    call = client.call("/T/Echo")

    async def write() -> None:
        for message in messages:
            await call.write(message)
        await call.done_writing()

    writing = asyncio.create_task(write())
    assert await rest(call) == messages
    await writing


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", KINDS)
async def test_messages_of_every_size_on_many_streams(kind) -> None:
    async with started(kind) as (_, endpoint), connected(endpoint) as client:
        await echoed(client, [bytes([place]) * size for place, size in enumerate(SIZES)])
        streams = [[bytes([number]) * (number * 997)] * 5 for number in range(30)]
        await asyncio.gather(*(echoed(client, messages) for messages in streams))


@pytest.mark.processes
@pytest.mark.asyncio
async def test_messages_are_handed_on_as_they_arrive(aio) -> None:
    """`read_all` delivers every message in order, until its callback raises."""
    messages = [str(number).encode() for number in range(1_000)]
    async with connected(aio[1]) as client:
        call, taken = client.call("/T/Echo"), []
        reading = asyncio.create_task(call.read_all(taken.append))
        for message in messages:
            assert call.writable
            call.send(message)
        await call.done_writing()
        await reading
        assert taken == messages

        def refuse(message: bytes) -> None:
            raise ValueError(message)

        call = client.call("/T/Echo")
        reading = asyncio.create_task(call.read_all(refuse))
        call.send(b"1")
        call.send(b"2")
        with pytest.raises(ValueError, match="1"):
            await reading


@pytest.mark.processes
@pytest.mark.asyncio
async def test_nothing_is_sent_on_a_call_whose_end_came_with_its_last_message(aio) -> None:
    """A callback sees the call as unwritable if the end arrived with the last message."""
    async with connected(aio[1]) as client:
        call, writable = client.call("/T/Fail"), []

        def answer(_: bytes) -> None:
            writable.append(call.writable)
            if call.writable:
                call.send(b"more")

        reading = asyncio.create_task(call.read_all(answer))
        await asyncio.sleep(0)
        call.send(b"UNAVAILABLE gone")
        time.sleep(0.2)  # Let the message and the end arrive together.
        with pytest.raises(grpc.aio.AioRpcError, match="gone"):
            await reading
        assert writable == [False]


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_unix_socket(tmp_path) -> None:
    endpoint = f"unix:{tmp_path / 'socket'}"
    async with started("aio", endpoint), connected(endpoint) as client:
        await echoed(client, [b"near"])


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", KINDS)
async def test_every_status_is_what_grpc_makes_of_it(kind) -> None:
    """Code, details and trailers match `grpc.aio`, and earlier messages are delivered first."""
    async with AsyncExitStack() as stack:
        _, endpoint = await stack.enter_async_context(started(kind))
        client = await stack.enter_async_context(connected(endpoint))
        channel = await stack.enter_async_context(grpc.aio.insecure_channel(endpoint))
        for code in grpc.StatusCode:
            if code in {grpc.StatusCode.OK, grpc.StatusCode.CANCELLED}:
                continue
            request = f"{code.name} naïve: 100 % \n{code.value[0]}".encode()
            seen = []
            for call in (client.call("/T/Fail"), channel.stream_stream("/T/Fail")()):
                await call.write(request)
                assert await call.read() == request
                with pytest.raises(grpc.aio.AioRpcError) as error:
                    await call.read()
                trailers = dict(error.value.trailing_metadata())
                seen.append((error.value.code(), error.value.details(), trailers))
            assert seen[0] == seen[1]
            assert seen[0][0] is code
            assert seen[0][2]["reason-bin"] == b"\0\xff"
        call = client.call("/T/Fail")
        await call.write(b"CANCELLED by me")
        await call.read()
        with pytest.raises(grpc.aio.AioRpcError, match="by me") as error:
            await call.read()
        assert error.value.code() is grpc.StatusCode.CANCELLED
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await client.call("/T/None").read()
        assert error.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_slow_reader_stops_the_server(aio) -> None:
    process, endpoint = aio
    async with connected(endpoint) as client:
        call = client.call("/T/Flood")
        await call.write(b"60 1000000")
        sent = 0
        while True:  # Read until the server stalls.
            try:
                await asyncio.wait_for(process.stdout.readline(), 1)
            except TimeoutError:
                break
            sent += 1
        assert WINDOW_BYTES // 1_000_000 <= sent < 40
        await echoed(client, [b"others go on"])
        assert [len(message) for message in await rest(call)] == [1_000_000] * 60


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_server_that_does_not_read_stops_the_writer(aio) -> None:
    _, endpoint = aio
    async with connected(endpoint) as client:
        call = client.call("/T/Idle")
        await call.write(b"begin")
        assert await call.read() == b"begin"
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                for _ in range(60):
                    await call.write(bytes(1_000_000))
        # As in grpc.aio, a partial write cancels the call.
        with pytest.raises(asyncio.CancelledError):
            await call.read()
        await echoed(client, [b"others go on"])


@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_server_that_is_killed_fails_all_calls(aio) -> None:
    process, endpoint = aio
    async with connected(endpoint) as client:
        calls = [client.call("/T/Idle") for _ in range(3)]
        await asyncio.gather(*(call.write(b"x") for call in calls))
        await asyncio.gather(*(call.read() for call in calls))
        process.kill()
        for call in calls:
            with pytest.raises(grpc.aio.AioRpcError) as error:
                await call.read()
            assert error.value.code() is grpc.StatusCode.UNAVAILABLE
            with pytest.raises(grpc.aio.AioRpcError):
                await call.write(b"y")
        assert client.closed


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_a_server_that_hangs_is_noticed(aio, monkeypatch) -> None:
    """Pings detect a frozen server whose connection stays open, but spare an idle one."""
    monkeypatch.setattr(client_module, "ANSWER_S", 0.5)
    process, endpoint = aio
    client = await Http2Client.connect(
        endpoint, message_bytes_max=MESSAGE_BYTES_MAX, keepalive_s=0.05
    )
    call = client.call("/T/Idle")
    await call.write(b"x")
    await call.read()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.shield(reading := asyncio.create_task(call.read())), 1.5)
    process.send_signal(signal.SIGSTOP)
    with pytest.raises(grpc.aio.AioRpcError, match="ping timeout") as error:
        await asyncio.wait_for(reading, 10)
    assert error.value.code() is grpc.StatusCode.UNAVAILABLE
    assert client.closed


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_keep_alive_pings_of_a_server_are_answered(aio) -> None:
    """The client answers a server that pings ten times a second with a 2 s timeout."""
    _, endpoint = aio
    async with connected(endpoint) as client:
        call = client.call("/T/Echo")
        await asyncio.sleep(3)
        await call.write(b"there")
        assert await call.read() == b"there"


@pytest.mark.asyncio
async def test_a_cancelled_call_ends_at_both_sides(serve) -> None:
    heard = asyncio.Event()

    async def wait(_: object, context: grpc.aio.ServicerContext) -> None:
        try:
            await context.write(await context.read())
            await asyncio.Event().wait()
        finally:
            heard.set()

    port = await serve(None, add=lambda server: add_method(server, wait))
    async with connected(f"127.0.0.1:{port}") as client:
        call = client.call("/T/Wait")
        await call.write(b"x")
        await call.read()
        reading = asyncio.create_task(call.read())
        await asyncio.sleep(0)
        assert call.cancel()
        assert not call.cancel()
        await asyncio.wait([reading])
        assert reading.cancelled()
        await asyncio.wait_for(heard.wait(), 10)
        with pytest.raises(asyncio.CancelledError):
            await call.write(b"y")


@pytest.mark.asyncio
async def test_a_server_that_leaves_lets_calls_end(serve) -> None:
    """After GOAWAY a call in progress continues, and the connection closes when it ends."""

    async def echo(_: object, context: grpc.aio.ServicerContext) -> None:
        while isinstance(message := await context.read(), bytes):
            await context.write(message)

    port = await serve(None, add=lambda server: add_method(server, echo))
    async with connected(f"127.0.0.1:{port}") as client:
        call = client.call("/T/Wait")
        await call.write(b"before")
        assert await call.read() == b"before"
        stopping = asyncio.create_task(serve.servers[port].stop(20))
        async with asyncio.timeout(10):
            while client.takes_call:
                await asyncio.sleep(0.01)
        await call.write(b"after")
        assert await call.read() == b"after"
        await call.done_writing()
        assert await call.read() is grpc.aio.EOF
        assert client.closed
        await stopping


@pytest.mark.asyncio
@pytest.mark.parametrize("said", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\0" * 100, b""])
async def test_who_is_no_http2_server_is_not_used(said) -> None:
    async with listening(said) as endpoint:
        with pytest.raises((NotUsableError, OSError)):
            await Http2Client.connect(endpoint, message_bytes_max=MESSAGE_BYTES_MAX)


@pytest.mark.asyncio
async def test_who_says_nothing_is_not_waited_for(monkeypatch) -> None:
    monkeypatch.setattr(client_module, "GREETING_S", 0.1)
    async with listening(None) as endpoint:
        with pytest.raises(TimeoutError):
            await Http2Client.connect(endpoint, message_bytes_max=MESSAGE_BYTES_MAX)


@pytest.mark.asyncio
async def test_a_name_is_left_to_grpc() -> None:
    """Host names are left to gRPC, because only an IP address is known to be local."""
    async with listening(b"") as endpoint:
        with pytest.raises(NotUsableError, match="is a host name"):
            await Http2Client.connect(
                endpoint.replace("127.0.0.1", "localhost"), message_bytes_max=MESSAGE_BYTES_MAX
            )


def add_method(server: grpc.aio.Server, method: Callable[..., Awaitable[None]]) -> None:
    handlers = {"Wait": grpc.stream_stream_rpc_method_handler(method)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("T", handlers),))


@asynccontextmanager
async def listening(said: bytes | None) -> AsyncIterator[str]:
    """Serve a listener that sends `said` and closes, or stays silent if it is None."""
    over = asyncio.Event()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if said is None:
            await over.wait()
        else:
            await reader.read(10)
            writer.write(said)
        writer.close()

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    async with server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        over.set()
