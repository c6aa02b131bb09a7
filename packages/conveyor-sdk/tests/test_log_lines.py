"""Logging to real pipes whose reader is reading, stuck or gone."""

from __future__ import annotations

import os
import signal

import pytest

from conveyor_sdk.log_lines import LineQueue

LINE = "x" * 999


@pytest.fixture
def pipe():
    """Return both ends and leave them open, because the queue's thread may still write."""
    return os.pipe()


def read_until(reader, words):
    """Read until `words` appears, and return the lines."""
    text = b""
    while words not in text:
        text += os.read(reader, 65536)
    return text.decode().splitlines()


def test_a_reader_gets_every_line_in_order(pipe):
    reader, writer = pipe
    queue = LineQueue(writer)
    for number in range(50):
        queue.put(f"line {number}")
    assert queue.flush()
    assert read_until(reader, b"line 49") == [f"line {number}" for number in range(50)]
    assert queue.dropped == 0


def test_a_reader_that_hangs_costs_lines_and_no_time(pipe):
    """A stuck reader causes dropped lines, and one notice later reports their number."""
    reader, writer = pipe
    queue = LineQueue(writer, bytes_max=200_000)
    for _ in range(2_000):
        queue.put(LINE)
    assert not queue.flush(line_timeout_s=0.1)
    dropped = queue.dropped
    assert dropped > 1_500
    lines = read_until(reader, b"dropped")
    assert lines.pop() == f"{dropped} lines were dropped: the log was not being read"
    assert lines == [LINE] * (2_000 - dropped)
    queue.put("and on")
    assert read_until(reader, b"and on") == ["and on"]


def test_a_reader_that_is_gone_is_no_trouble(pipe):
    """Lines written to a closed pipe are counted as dropped."""
    reader, writer = pipe
    os.close(reader)
    queue = LineQueue(writer)
    for _ in range(3):
        queue.put(LINE)
    assert queue.flush()
    assert queue.dropped == 3


def test_a_descriptor_that_does_not_block_loses_nothing(pipe):
    """No line is lost if another user of standard error makes it non-blocking."""
    reader, writer = pipe
    os.set_blocking(writer, False)
    queue = LineQueue(writer)
    for _ in range(500):
        queue.put(LINE)
    queue.put("last")
    assert read_until(reader, b"last") == [*[LINE] * 500, "last"]


PROGRAM = """
import {imports}
from conveyor_sdk import run, serve, sink

@sink
def told(value):
    for _ in range(500):
        logging.getLogger("theirs").warning("x" * 999)

{last}
"""
CONFIGURED_BY_NOBODY = [("logging", "run()"), ("asyncio, logging", "asyncio.run(serve())")]


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(("imports", "last"), CONFIGURED_BY_NOBODY)
def test_a_service_whose_log_nobody_reads_serves_and_ends(
    imports, last, free_port, program, connected
):
    """A service that logs 500 KB per call into an unread 64 KB pipe serves and exits."""
    from conveyor_sdk.wire import record_pb2, sink_pb2, sink_pb2_grpc

    port = free_port()
    text = PROGRAM.format(imports=imports, last=last)
    with program(text, PORT=port) as process, connected(port) as channel:
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b'"x"')])
        for _ in range(3):
            assert not sink_pb2_grpc.SinkStub(channel).Write(request, timeout=30).failures
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 0


@pytest.mark.processes
def test_a_forked_child_says_its_last_words(program):
    """A forked child's log line is written without the writer thread or exit handlers."""
    text = """
    import logging, os
    from conveyor_sdk.log_lines import standard_error_handler
    logging.basicConfig(handlers=[standard_error_handler()])
    logging.warning("parent")
    if child := os.fork():
        os.waitpid(child, 0)
    else:
        logging.warning("child")
        os._exit(0)
    """
    with program(text) as process:
        said = process.communicate(timeout=30)[1].splitlines()
    assert sorted(said) == ["WARNING:root:child", "WARNING:root:parent"]


@pytest.mark.processes
def test_a_program_that_fails_says_what_it_logged_and_then_why(program):
    """The fatal error is printed on its own line, after all queued log lines."""
    text = """
    import logging
    from conveyor_sdk import log_lines, run
    logging.basicConfig(handlers=[log_lines.standard_error_handler()])
    for number in range(100):
        logging.warning(number)
    run()
    """
    with program(text) as process:
        *logged, reason = process.communicate(timeout=30)[1].splitlines()
    assert logged == [f"WARNING:root:{number}" for number in range(100)]
    assert reason.startswith("error: there is nothing to serve")
