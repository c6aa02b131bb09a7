"""Predicts the effect of an apply or delete on running pipelines, for dry runs.

`conveyor_registry.Forecast` runs the planner on a copy of the state. That takes up to a second with
thousands of pipelines, so forecasts run on a thread, one at a time, and do not delay heartbeats or
applies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.router import Record, RouterCommand, RouterState
from conveyor_registry.forecast import Forecast, Move, PipelineForecast, StageForecast
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import sees

NAMES_MAX = 20_000
"""The number of instances and partitions named in one response. The rest are only counted."""


class Forecaster:
    """Computes forecasts on the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._one_at_a_time = asyncio.Lock()

    async def forecast(
        self, present: Sequence[Record], commands: Iterable[RouterCommand]
    ) -> wire.Forecast:
        """Return the forecast for the pipelines that the caller may see.

        Args:
            present: The replicated state, from `RouterState.records`.
            commands: The commands that would be proposed.
        """
        plane = self._plane
        redriven = frozenset(plane.counters.redriven())
        apart = plane.options.credentials is not None
        now_ms = plane.log_ms(await plane.leader_state())
        async with self._one_at_a_time:
            return await asyncio.to_thread(
                _forecast, present, list(commands), now_ms, redriven, apart
            )


def _forecast(
    present: Sequence[Record],
    commands: Sequence[RouterCommand],
    now_ms: int,
    redriven: Collection[str],
    apart: bool,
) -> wire.Forecast:
    answer = wire.Forecast()
    if not commands:
        return answer
    state = RouterState.of(present)
    room = NAMES_MAX
    for one in Forecast(state, now_ms, redriven, apart=apart).after(commands):
        if sees(one.pipeline_id.partition("/")[0]):
            message, named, left_out = _pipeline(one, room)
            answer.pipelines.append(message)
            answer.moves_left_out += left_out
            room -= named
    return answer


def _pipeline(one: PipelineForecast, room: int) -> tuple[wire.PipelineForecast, int, int]:
    """Return the message, the number of names in it, and the number omitted."""
    message = wire.PipelineForecast(
        pipeline=one.pipeline_id,
        phase_before=one.phase_before or "",
        phase_after=one.phase_after or "",
        reason=one.reason,
        repeated_because=one.repeated,
        policies=[wire.PolicyForecast(**policy._asdict()) for policy in one.policies],
    )
    named = left_out = 0
    for stage in one.stages:
        told = _stage(stage)
        for moves, messages in (
            (stage.instances, told.instances),
            (stage.partitions, told.partitions),
        ):
            for move in moves:
                names = move.names[: max(0, room - named)]
                named += len(names)
                left_out += len(move.names) - len(names)
                if names:
                    messages.append(_move(move, names))
        message.stages.append(told)
    return message, named, left_out


def _stage(stage: StageForecast) -> wire.StageForecast:
    return wire.StageForecast(
        stage=stage.stage,
        instances_before=stage.before,
        instances_after=stage.after,
        partitions_from_start=stage.from_start,
    )


def _move(move: Move, names: Sequence[str]) -> wire.ForecastMove:
    return wire.ForecastMove(from_sidecar=move.before, to_sidecar=move.after, names=names)
