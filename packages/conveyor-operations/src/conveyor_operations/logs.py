"""Read the recent log lines of a pipeline's stages from its sidecars."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC

from conveyor_grpc.clients import RouterAdminClient, StageLogsClient
from conveyor_grpc.errors import ControlError, DeniedError
from conveyor_grpc.wire.stage_logs_pb2 import ReadLogsRequest
from conveyor_operations.dead_letters.sidecars import Connect, Holder, possible_holders
from conveyor_sdk.wire.logs_pb2 import LogLine

TAIL = 200
TIMEOUT_S = 5.0
CONCURRENT_REQUESTS_MAX = 64


@dataclass(slots=True)
class RecentLogs:
    """The lines that the sidecars returned.

    Attributes:
        lines: Oldest first, each with `at`, `level`, `stage`, `sidecar`, `logger` and `text`. The
            stage is empty if the line concerns a service's whole process.
        unavailable: The error of each sidecar whose lines are missing, by sidecar ID.
        positions: The value of `after` that returns only later lines.
    """

    lines: list[dict[str, str]] = field(default_factory=list)
    unavailable: dict[str, str] = field(default_factory=dict)
    positions: dict[str, int] = field(default_factory=dict)


async def read_logs(
    client: RouterAdminClient,
    pipeline: str,
    stage: str,
    connect: Connect,
    *,
    tail: int = TAIL,
    after: Mapping[str, int] | None = None,
) -> RecentLogs:
    """Return the newest lines of a stage from every sidecar that may have run it.

    Args:
        client: Lists the sidecars.
        pipeline: The pipeline, as `namespace/name`.
        stage: The stage, or an empty string for all stages.
        connect: Returns a channel to a sidecar.
        tail: The maximum number of lines, or 0 for all that are retained.
        after: The `positions` of an earlier result.

    Raises:
        DeniedError: The caller may not read the pipeline's logs.
    """
    logs = RecentLogs(positions=dict(after or {}))
    slots = asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
    errors: dict[str, ControlError] = {}
    # The workers of a sidecar each have a copy of a line that concerns a whole process.
    distinct: dict[tuple[int, str, str], dict[str, str]] = {}

    async def read(sidecar: Holder) -> None:
        position = logs.positions.get(sidecar.sidecar_id, 0)
        request = ReadLogsRequest(pipeline=pipeline, stage=stage, after=position, tail=tail)
        try:
            async with slots, connect(sidecar.endpoint) as channel:
                lines = await StageLogsClient(channel).read(request, timeout_s=TIMEOUT_S)
        except ControlError as error:
            errors[sidecar.sidecar_id] = error
            return
        for line in lines:
            logs.positions[sidecar.sidecar_id] = line.number
            key = line.number if line.stage else line.at.ToNanoseconds(), line.stage, line.text
            distinct[key] = _as_data(line, sidecar.sidecar_id)

    sidecars = [one for one in await possible_holders(client, pipeline) if not one.is_gone]
    await asyncio.gather(*map(read, sidecars))
    denials = [error for error in errors.values() if isinstance(error, DeniedError)]
    if denials and len(denials) == len(sidecars):
        raise denials[0]
    logs.unavailable = {name: errors[name].message for name in sorted(errors)}
    logs.lines = sorted(distinct.values(), key=lambda line: line["at"])[-tail:]
    return logs


def _as_data(line: LogLine, sidecar_id: str) -> dict[str, str]:
    return {
        "at": f"{line.at.ToDatetime(UTC):%Y-%m-%dT%H:%M:%S.%fZ}",
        "level": line.level,
        "stage": line.stage,
        "sidecar": sidecar_id,
        "logger": line.logger,
        "text": line.text,
    }
