"""Logging and signal handling for the router and sidecar processes.

Requires the `process` extra. Libraries use stdlib logging without configuring it; a process
configures it here once, before its event loop starts. For tracing, see `telemetry`.

- Logs from structlog and stdlib loggers go to stderr as one JSON object per line, with the current
  trace and span IDs, or as plain text for a terminal. A separate thread writes them
  (`standard_error`), so a hung log collector loses lines but blocks nothing.
- The first SIGTERM or SIGINT starts a graceful shutdown, and a second one exits immediately. A
  SIGTERM within one second of the first signal is ignored, because process managers signal both a
  process group and its leader, or follow a terminal's SIGINT with a SIGTERM.
- SIGHUP shuts down a process that has a terminal, unless it runs under `nohup`. Any other process
  reloads its settings (`systemctl reload`), or logs that changes take effect at the next start.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Literal

import orjson
import structlog
from opentelemetry import trace

from conveyor_grpc.standard_error import log_handler
from conveyor_grpc.telemetry import Telemetry, configure_telemetry
from conveyor_sdk.log_lines import flush_standard_error

__all__ = ["Telemetry", "configure_logging", "configure_telemetry", "stop_signals"]

LAST_LINES_S = 0.3
"""How long an immediate exit waits for the remaining log lines to be written."""
DUPLICATE_SIGNAL_S = 1.0
"""A SIGTERM within this time of the first signal is treated as a duplicate."""


def _with_trace(logger: Any, method: str, event: Any) -> Any:
    context = trace.get_current_span().get_span_context()
    if context.is_valid:
        event["trace_id"] = f"{context.trace_id:032x}"
        event["span_id"] = f"{context.span_id:016x}"
    return event


def _json(event: Any, **_: Any) -> str:
    return _spelled_out(orjson.dumps(event, default=str, option=orjson.OPT_NON_STR_KEYS).decode())


def _on_one_line(logger: Any, method: str, event: Any) -> Any:
    return {
        name: _spelled_out(value) if isinstance(value, str) else value
        for name, value in event.items()
    }


def _spelled_out(text: str) -> str:
    """Escape the characters that would start a new line or control a terminal."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in text)


def _renderers(form: Literal["json", "text"]) -> list[Any]:
    if form == "text":
        # Tracebacks with local variables take seconds to render and would print user data.
        plain = structlog.dev.plain_traceback
        return [
            _on_one_line,
            structlog.dev.ConsoleRenderer(colors=False, exception_formatter=plain),
        ]
    return [
        structlog.processors.format_exc_info,
        structlog.processors.JSONRenderer(serializer=_json),
    ]


def configure_logging(
    *,
    level: str = "info",
    form: Literal["json", "text"] = "json",
    fields: Mapping[str, Any] | None = None,
    stream: Any = None,
) -> None:
    """Send structlog logs, stdlib logs and Python warnings to stderr, one line each.

    Logging never blocks on the reader of stderr.

    Args:
        level: The lowest level to write: debug, info, warning or error.
        form: JSON objects, or human-readable text.
        fields: Fields that describe the process, such as the node ID, added to every line. A line's
            own field of the same name is written as `other_<name>`.
        stream: A text stream to write to synchronously, instead of stderr.
    """
    fixed = dict(fields or {})

    def with_fields(logger: Any, method: str, event: Any) -> Any:
        said = {f"other_{name}" if name in fixed else name: event[name] for name in event}
        return {**fixed, **said}

    shared: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _with_trace,
        with_fields,
    ]
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.stdlib.PositionalArgumentsFormatter(),
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=True,
    )
    handler = log_handler() if stream is None else logging.StreamHandler(stream)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.ExtraAdder(), *shared],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_renderers(form),
            ],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    logging.captureWarnings(True)


@asynccontextmanager
async def stop_signals(
    *, until_exit: bool = False, reload: Callable[[], None] | None = None
) -> AsyncIterator[asyncio.Event]:
    """Yield an event that the first stop signal sets. A repeated signal exits immediately.

    Args:
        until_exit: The process exits after the context, so a duplicate signal must not change its
            exit code.
        reload: Reloads the settings on SIGHUP.
    """
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    asked_at = 0.0

    def end_at_once(number: int) -> None:
        flush_standard_error(LAST_LINES_S)
        os._exit(128 + number)

    def insists(number: int) -> bool:
        return number == signal.SIGINT or time.monotonic() - asked_at > DUPLICATE_SIGNAL_S

    def on_signal(number: signal.Signals) -> None:
        nonlocal asked_at
        if not stopping.is_set():
            asked_at = time.monotonic()
            logging.getLogger(__name__).info("%s received, stopping", number.name)
            stopping.set()
        elif insists(number):
            end_at_once(number)

    def on_late_signal(number: int, frame: object) -> None:
        if insists(number):
            end_at_once(number)

    def on_hangup() -> None:
        if not has_terminal and reload is not None:
            logging.getLogger(__name__).info("SIGHUP received, reloading the settings")
            reload()
        elif not has_terminal:
            said = "SIGHUP received and ignored; changed settings take effect at the next start"
            logging.getLogger(__name__).info(said)
        elif not stopping.is_set():
            on_signal(signal.SIGHUP)

    numbers = (signal.SIGTERM, signal.SIGINT)
    for number in numbers:
        loop.add_signal_handler(number, on_signal, number)
    has_terminal = _has_terminal()
    takes_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_DFL
    if takes_hangup:
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
    try:
        yield stopping
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
            if until_exit and stopping.is_set():
                signal.signal(number, on_late_signal)
        if takes_hangup:
            loop.remove_signal_handler(signal.SIGHUP)
            if until_exit and stopping.is_set():
                signal.signal(signal.SIGHUP, signal.SIG_IGN)


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
