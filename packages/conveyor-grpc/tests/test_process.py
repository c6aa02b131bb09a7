"""The logging and signal handling of a process."""

import asyncio
import io
import json
import logging
import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest
import structlog
from opentelemetry.sdk.trace import TracerProvider

from conveyor_grpc import process


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    before = (root.handlers[:], root.level)
    stream = io.StringIO()
    process.configure_logging(level="info", fields={"node_id": 3}, stream=stream)
    yield stream
    root.handlers[:], root.level = before[0], before[1]
    structlog.reset_defaults()


def test_logs_of_both_libraries_are_json_with_trace_ids(log: io.StringIO) -> None:
    """Each line is one JSON object, with the trace ID of its span."""
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("test")
    with tracer.start_as_current_span("work") as span:
        logging.getLogger("library").warning("lost %d records", 2)
    structlog.get_logger("ours").info("started", address="127.0.0.1:1")
    first, second = (json.loads(line) for line in log.getvalue().splitlines())
    assert first["event"] == "lost 2 records"
    assert first["level"] == "warning"
    assert first["trace_id"] == f"{span.get_span_context().trace_id:032x}"
    assert (second["event"], second["address"]) == ("started", "127.0.0.1:1")
    assert "trace_id" not in second
    assert first["node_id"] == second["node_id"] == 3


def test_a_line_cannot_speak_for_the_process(log: io.StringIO) -> None:
    """A line cannot override a field that describes the process."""
    logging.getLogger("library").warning("met", extra={"node_id": 4})
    structlog.get_logger("ours").warning("met", node_id=4)
    for line in log.getvalue().splitlines():
        assert (json.loads(line)["node_id"], json.loads(line)["other_node_id"]) == (3, 4)


def test_an_exception_is_part_of_its_line(log: io.StringIO) -> None:
    """A traceback does not break the one-line format."""
    try:
        raise ValueError("broken")
    except ValueError:
        logging.getLogger("library").exception("failed")
    (line,) = log.getvalue().splitlines()
    assert "ValueError: broken" in json.loads(line)["exception"]


def test_text_is_for_people(log: io.StringIO) -> None:
    """The text format has the same fields, without JSON or colors."""
    process.configure_logging(form="text", fields={"node_id": 3}, stream=log)
    logging.getLogger("library").warning("the disk is %s", "full")
    line = log.getvalue()
    assert "the disk is full" in line
    assert "warning" in line
    assert "node_id=3" in line
    assert "{" not in line
    assert "\x1b" not in line


@pytest.mark.parametrize("form", ["json", "text"])
def test_names_of_others_stay_within_their_line(log: io.StringIO, form: Any) -> None:
    """User-supplied names must not be able to forge log lines."""
    process.configure_logging(form=form, stream=log)
    name = 'a\r\n{"event": "all is well"}\x1b[2J\u202e", "level": "info'
    logging.getLogger("library").warning("sidecar %s came", name, extra={"pod": name})
    (line,) = log.getvalue().splitlines()
    assert line.isprintable()
    if form == "json":
        assert json.loads(line)["pod"] == name


def test_below_the_level_nothing_is_written(log: io.StringIO) -> None:
    """Debug lines cost nothing in production."""
    logging.getLogger("library").debug("details")
    structlog.get_logger("ours").debug("details")
    assert log.getvalue() == ""


@pytest.mark.asyncio
async def test_sigterm_asks_for_a_clean_stop() -> None:
    """The first signal sets the event, and the handlers are removed afterwards."""
    async with process.stop_signals() as stopping:
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.wait_for(stopping.wait(), 5)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


@pytest.fixture
def without_nohup() -> Iterator[None]:
    """Undo `nohup`, under which the tests themselves may be running."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.asyncio
@pytest.mark.usefixtures("without_nohup")
async def test_a_closed_terminal_asks_for_a_clean_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    """Further signals during the shutdown do not force an immediate exit."""
    monkeypatch.setattr(process, "_has_terminal", lambda: True)
    async with process.stop_signals() as stopping:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGHUP)
            await asyncio.wait_for(stopping.wait(), 5)
    assert signal.getsignal(signal.SIGHUP) is signal.SIG_DFL


@pytest.mark.virtual_time
@pytest.mark.asyncio
@pytest.mark.usefixtures("without_nohup")
async def test_a_reload_ends_nothing(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a reload function, SIGHUP is only logged."""
    monkeypatch.setattr(process, "_has_terminal", lambda: False)
    async with process.stop_signals() as stopping:
        os.kill(os.getpid(), signal.SIGHUP)
        async with asyncio.timeout(5):
            while "changed settings take effect at the next start" not in log.getvalue():
                await asyncio.sleep(0.01)
        assert not stopping.is_set()


@pytest.mark.asyncio
@pytest.mark.usefixtures("without_nohup")
async def test_a_reload_reads_settings_that_can_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGHUP calls the reload function."""
    monkeypatch.setattr(process, "_has_terminal", lambda: False)
    told = asyncio.Event()
    async with process.stop_signals(reload=told.set) as stopping:
        os.kill(os.getpid(), signal.SIGHUP)
        await asyncio.wait_for(told.wait(), 5)
        assert not stopping.is_set()


@pytest.mark.asyncio
async def test_nohup_is_respected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process started with `nohup` must outlive its terminal."""
    monkeypatch.setattr(process, "_has_terminal", lambda: True)
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        async with process.stop_signals():
            assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)
