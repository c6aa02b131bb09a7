"""User programs in their own process: signals, exit codes and messages."""

from __future__ import annotations

import signal
import socket
import time

import grpc
import pytest

from conveyor_sdk.process.stop_signals import StopWish
from conveyor_sdk.wire import (
    record_pb2,
    sink_pb2,
    sink_pb2_grpc,
    source_pb2,
    source_pb2_grpc,
)

PROGRAM = """
import os, sys, threading
from conveyor_sdk import run, sink, source

@source
async def numbers(resume):
    import asyncio
    try:
        n = resume or 0
        while True:
            n += 1
            yield n, n
            await asyncio.sleep(0.001)
    finally:
        os.write(1, b"closed\\n")

@sink
def held(value):
    os.write(1, f"holding {{value}}\\n".encode())
    if value == "for ever":
        threading.Event().wait()
    sys.stdin.readline()
    os.write(1, b"released\\n")

run(drain={drain})
"""


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_drains(number, free_port, program, connected):
    """On a signal, the call in flight completes and the process exits with status 0."""
    port = free_port()
    with program(PROGRAM.format(drain=20), PORT=port) as process, connected(port) as channel:
        read = source_pb2_grpc.SourceStub(channel).Read(
            iter(
                [
                    source_pb2.ReadRequest(open=source_pb2.OpenPartition(partition="0")),
                    source_pb2.ReadRequest(
                        credit=record_pb2.Credit(records_limit=2, bytes_limit=1000)
                    ),
                ]
            ),
            timeout=30,
        )
        assert next(read).HasField("batch")
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b'"x"')])
        call = sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=30)
        lines = {process.stdout.readline() for _ in range(2)}
        assert "holding x\n" in lines
        process.send_signal(number)
        process.stdin.write("go\n")
        process.stdin.flush()
        assert not call.result().failures
        out, err = process.communicate(timeout=30)
        assert process.returncode == 0, err
        assert "released" in out
        assert "serving source numbers, sink held" in err


@pytest.mark.long
@pytest.mark.processes
def test_a_handler_that_never_returns_does_not_keep_the_process(free_port, program, connected):
    """After the drain timeout, the process logs a warning and exits with status 1."""
    port = free_port()
    with program(PROGRAM.format(drain=0.2), PORT=port) as process, connected(port) as channel:
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b'"for ever"')])
        call = sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=30)
        assert process.stdout.readline() == "holding for ever\n"
        process.terminate()
        with pytest.raises(grpc.RpcError):
            call.result()
        _, err = process.communicate(timeout=30)
        assert process.returncode == 1
        assert "1 handlers have not returned" in err


@pytest.mark.processes
def test_a_second_signal_ends_the_drain(free_port, program, connected):
    """An operator who presses Ctrl-C twice does not wait for the drain time."""
    port = free_port()
    with program(PROGRAM.format(drain=600), PORT=port) as process, connected(port) as channel:
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b'"for ever"')])
        call = sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=60)
        assert process.stdout.readline() == "holding for ever\n"
        process.send_signal(signal.SIGINT)
        while "draining" not in process.stderr.readline():
            pass
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
        assert process.returncode == 1
        with pytest.raises(grpc.RpcError):
            call.result()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("first", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_that_is_repeated_by_a_process_manager(first, free_port, program, connected):
    """SIGTERM after SIGTERM or Ctrl-C does not cut the drain short."""
    port = free_port()
    with program(PROGRAM.format(drain=20), PORT=port) as process, connected(port) as channel:
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b'"x"')])
        call = sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=30)
        assert process.stdout.readline() == "holding x\n"
        process.send_signal(first)
        process.send_signal(signal.SIGTERM)
        process.stdin.write("go\n")
        process.stdin.flush()
        assert not call.result().failures
        process.send_signal(signal.SIGTERM)
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err
        assert "Traceback" not in err


def test_signals_that_are_heard_in_the_wrong_order_are_one_wish():
    """A pending SIGTERM and SIGINT count as one request, even if SIGTERM is handled first."""
    wish = StopWish()
    wish.hear(signal.SIGTERM)
    wish.hear(signal.SIGINT)
    assert wish.asked.is_set() and not wish.insisted.is_set()
    wish.hear(signal.SIGINT)
    assert wish.insisted.is_set()


@pytest.mark.long
@pytest.mark.processes
def test_the_first_free_port_of_the_range_is_taken(program):
    """A program takes the next free port of the range, and fails if none is free."""
    with socket.create_server(("127.0.0.1", 0)) as first:
        start = first.getsockname()[1]
        environ = {"PORT": "", "DISCOVERY_START_PORT": start, "DISCOVERY_END_PORT": start}
        with program(PROGRAM.format(drain=1), **environ) as process:
            _, err = process.communicate(timeout=30)
        assert process.returncode == 1
        assert err.startswith(f"error: port {start} of 127.0.0.1 is in use")
        environ["DISCOVERY_END_PORT"] = start + 20
        deadline = time.monotonic() + 30
        with program(PROGRAM.format(drain=1), **environ) as process:
            line = process.stderr.readline()
            while "serving" not in line and time.monotonic() < deadline:
                line = process.stderr.readline()
            assert start < int(line.rsplit(":", 1)[1]) <= start + 20


@pytest.mark.processes
def test_a_program_without_services_says_so(program):
    """A program without services exits with status 1 and no stack trace."""
    with program("from conveyor_sdk import run; run()", PORT=0) as process:
        _, err = process.communicate(timeout=30)
    assert process.returncode == 1
    assert err.startswith("error: there is nothing to serve")
    assert "Traceback" not in err
