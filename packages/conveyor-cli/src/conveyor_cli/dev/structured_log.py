"""The output of `conveyor run`: one log for all processes, in the routers' format."""

from __future__ import annotations

import json
import logging
import re
from typing import Literal

import click

from conveyor_cli.dev.screen import Screen, consumed, counts
from conveyor_grpc.process import configure_logging
from conveyor_grpc.wire import admin_pb2 as wire

_LEVELS = logging.getLevelNamesMapping()
_LEVEL_OF_COLOUR = {"red": logging.ERROR, "yellow": logging.WARNING}
_SDK_LINE = re.compile(r"\S+ \S+ (DEBUG|INFO|WARNING|ERROR|CRITICAL) (\S+: .*)")
_RESERVED = {*vars(logging.makeLogRecord({})), "message", "asctime", "component"}

_log = logging.getLogger("conveyor")


class StructuredLog(Screen):
    """Writes events to standard error. Each names the `component` that it is about."""

    def __init__(self, form: Literal["json", "text"]) -> None:
        super().__init__()
        configure_logging(form=form, level="warning")
        _log.setLevel(logging.DEBUG)

    def say(self, name: str, text: str, colour: str = "") -> None:
        """Log one event. A line that a service has logged keeps its level."""
        text, level = click.unstyle(text), _LEVEL_OF_COLOUR.get(colour, logging.INFO)
        if found := _SDK_LINE.fullmatch(text):
            text, level = found[2], _LEVELS[found[1]]
        self.event(level, name, text)

    def relay(self, name: str, line: str) -> None:
        """Log an event of the router or the sidecar, with its fields."""
        try:
            fields = dict(json.loads(line))
            level, text = _LEVELS[fields.pop("level").upper()], fields.pop("event")
        except (ValueError, TypeError, KeyError):
            level, text, fields = logging.WARNING, line, {}
        self.event(level, name, text, **fields)

    def event(self, level: int, component: str, text: str, /, **fields: object) -> None:
        """Log an event with additional fields."""
        extra = {f"other_{k}" if k in _RESERVED else k: v for k, v in fields.items()}
        _log.log(level, "%s", text, extra={"component": component, **extra})

    def _say_status(self, status: wire.PipelineStatusResponse, text: str) -> None:
        names = ("read", "written", "filtered", "dead_letters")
        figures = dict(zip(names, counts(status), strict=True), consumed=consumed(status))
        about = {"pipeline": status.pipeline, "phase": status.summary.phase}
        self.event(logging.INFO, "pipeline", text, **about, **figures)
