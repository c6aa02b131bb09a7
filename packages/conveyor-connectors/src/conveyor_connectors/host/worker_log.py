"""Copies a worker's standard error to the host's log.

Native drivers write to it directly, so the host redacts each line, too.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable

from conveyor_connectors.host.launch import WorkerSpec
from conveyor_sdk.process.redaction import Redactor

_log = logging.getLogger("conveyor_connectors.worker")
_LEVEL = re.compile(r"(INFO|WARNING|ERROR|CRITICAL) (?:conveyor_connectors\.worker: )?")


async def copy_log(
    stream: asyncio.StreamReader, spec: WorkerSpec, keep: Callable[[str], None] = lambda _: None
) -> None:
    """Log each line with the worker's pipeline, until the stream ends.

    `keep` is called with each redacted line that may explain a crash.
    """
    redact, pipeline = Redactor(spec.secrets), spec.stages[0].pipeline
    level = logging.WARNING
    while True:
        try:
            line = await stream.readline()
        except ValueError:
            line = b"(an overlong line was dropped)"
        if not line:
            return
        text = line.decode(errors="backslashreplace").rstrip("\r\n")
        if found := _LEVEL.match(text):
            level, text = logging.getLevelNamesMapping()[found[1]], text[found.end() :]
        text = redact(text)
        _log.log(level, "%s: %s", pipeline, text)
        if text.strip() and not (found and level == logging.INFO):
            keep(text.strip())
