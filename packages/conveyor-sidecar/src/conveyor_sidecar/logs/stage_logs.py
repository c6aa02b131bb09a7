"""Retains and serves the log lines of the stages that this sidecar runs or has run.

A stage's lines are those that its service logged during its calls, the failures of those calls, and
the sidecar's own log records that have its `pipeline` and `stage`. A line about a whole process is
stored once, under the process's endpoint, and is shown with every stage that the process serves.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire.stage_logs_pb2 import ReadLogsRequest
from conveyor_grpc.wire.stage_logs_pb2_grpc import StageLogsServicer
from conveyor_sdk.process.recent_lines import TEXT_LENGTH_MAX, RecentLines, line_of, log_line
from conveyor_sdk.wire.logs_pb2 import LogLine, LogLines
from conveyor_sidecar.routing.routing_table import Routes
from conveyor_sidecar.routing.services.secrets import SecretConfig, StageKey

SERVICE = "conveyor.control.v1.StageLogs"
LOGGER = "conveyor_sidecar"
STAGES_MAX = 4_096
"""Beyond this many stages, those that were assigned longest ago are forgotten."""
FORMER_PROCESSES_MAX = 8
REPEAT_S = 10.0
"""A stage's repeated failure is logged at most this often."""


@dataclass(slots=True)
class _Stage:
    config: Mapping[str, str] = field(default_factory=dict)
    """Kept after the stage stops, to redact lines that arrive later."""
    endpoints: list[str] = field(default_factory=list)
    """The processes that serve it, and then those that did most recently."""
    failure: str = ""
    failed_s: float = 0.0


class StageLogs(logging.Handler, StageLogsServicer):
    """`conveyor.control.v1.StageLogs`, and the logging handler for the sidecar's own lines."""

    def __init__(self, sidecar_id: str) -> None:
        super().__init__()
        self._sidecar_id = sidecar_id
        self._lines = RecentLines()
        self._stages: dict[StageKey, _Stage] = {}
        self._secret_configs: dict[str, list[SecretConfig]] = {}

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Collect the sidecar's own log records for the duration of the block."""
        logging.getLogger(LOGGER).addHandler(self)
        try:
            yield
        finally:
            logging.getLogger(LOGGER).removeHandler(self)

    def on_routes(self, routes: Routes) -> None:
        """Record which processes serve each local stage."""
        endpoints: dict[StageKey, set[str]] = {}
        for pipeline in routes.table.pipelines.values():
            for one in pipeline.instances:
                if one.sidecar_id == self._sidecar_id and one.service_id in routes.services:
                    served_by = endpoints.setdefault((pipeline.name, one.stage), set())
                    served_by.add(routes.services[one.service_id].endpoint)
        for key, served_by in endpoints.items():
            stage = self._stages[key] = self._stages.pop(key, _Stage())
            stage.config = routes.table.pipelines[key[0]].stages[key[1]].config
            former = [one for one in stage.endpoints if one not in served_by]
            stage.endpoints = [*served_by, *former[:FORMER_PROCESSES_MAX]]
        for key in list(self._stages)[:-STAGES_MAX]:
            del self._stages[key]
        self._secret_configs = {}
        for stage in self._stages.values():
            if isinstance(stage.config, SecretConfig):
                for endpoint in stage.endpoints:
                    self._secret_configs.setdefault(endpoint, []).append(stage.config)

    def add_service_line(self, endpoint: str, line: LogLine) -> None:
        """Retain a line of the process at `endpoint`, without the secrets that it was sent."""
        key = line.pipeline, line.stage
        if line.pipeline and (line.sidecar != self._sidecar_id or key not in self._stages):
            return  # Another worker made the call, and follows the same process.
        text = line.text[:TEXT_LENGTH_MAX]
        for config in self._secret_configs.get(endpoint, ()):  # Its stages may share connections.
            text = config.hide(text)
        line.text = text
        if not (0 < line.at.seconds <= time.time() and 0 <= line.at.nanos < 10**9):
            line.at.GetCurrentTime()
        self._lines.add(key if line.pipeline else endpoint, line)

    def add_failure(self, pipeline: str, stage: str, reason: str, detail: str) -> None:
        """Retain the redacted failure of a call, unless it repeats the previous one."""
        known, now_s = self._stages.get((pipeline, stage)), time.monotonic()
        if known is None or (known.failure == reason and now_s - known.failed_s < REPEAT_S):
            return
        known.failure, known.failed_s = reason, now_s
        text = f"a call failed: {reason}\n{detail}".rstrip()
        self._add_own((pipeline, stage), log_line("ERROR", LOGGER, text))

    def emit(self, record: logging.LogRecord) -> None:
        """Retain a record of the sidecar that concerns a stage or a service's process."""
        fields = vars(record)
        if (key := (fields.get("pipeline", ""), fields.get("stage", ""))) in self._stages:
            self._add_own(key, line_of(record))
        elif "service_endpoint" in fields:
            self._lines.add(fields["service_endpoint"], line_of(record))

    def _add_own(self, key: StageKey, line: LogLine) -> None:
        line.pipeline, line.stage = key
        self._lines.add(key, line)

    async def ReadLogs(self, request: ReadLogsRequest, context: Context) -> LogLines:  # noqa: N802
        """Return the newest lines of one stage or of a whole pipeline."""
        keys: set[StageKey | str] = set()
        for (pipeline, name), stage in self._stages.items():
            if pipeline == request.pipeline and request.stage in {"", name}:
                keys |= {(pipeline, name), *stage.endpoints}
        return LogLines(lines=self._lines.after(request.after, keys)[-request.tail :])
