"""Render the forecast of how a change would affect running pipelines."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click

from conveyor_cli.errors import shown
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.figures import counted

FORECAST_S = 20.0
"""Extra timeout for a forecast: ten times what a thousand pipelines need."""
SIDECARS_SHOWN = 8
"""How many moves between sidecars are listed for one stage. The rest are only counted."""


def moves(one: wire.PipelineForecast) -> bool:
    """Return whether the forecast changes anything about a pipeline."""
    return (
        one.phase_before != one.phase_after
        or bool(one.repeated_because)
        or any(stage.instances or stage.partitions for stage in one.stages)
    )


def forecast_lines(forecast: wire.Forecast, told: str = "") -> Iterator[str]:
    """Yield the forecast for each affected pipeline. The caller already printed the name `told`."""
    for one in filter(moves, forecast.pipelines):
        if f"Pipeline {one.pipeline}" != told:
            yield f"  Pipeline {shown(one.pipeline)} is also affected"
        yield from pipeline_lines(one)
    if forecast.moves_left_out:
        yield f"  … and {forecast.moves_left_out} more instances and partitions"


def pipeline_lines(one: wire.PipelineForecast) -> Iterator[str]:
    """Yield a pipeline's future phase, any redelivery, and the changes to each stage."""
    yield f"  {_phases(one)}"
    if one.repeated_because:
        yield click.style(
            f"  in-flight records are redelivered: {shown(one.repeated_because)}", fg="yellow"
        )
    elif one.phase_before in ("Running", "Draining") and one.phase_after:
        yield "  no record is read again"
    elif one.phase_before and not one.phase_after:
        yield "  its positions are deleted: if applied again, it reads from the beginning"
    idle = "waits" if one.phase_after in ("Pending", "Running") else "does not run"
    rows = [(shown(stage.stage), _number(stage), _stage_words(stage, idle)) for stage in one.stages]
    widths = [max((len(row[column]) for row in rows), default=0) for column in (0, 1)]
    for stage, number, words in rows:
        yield f"  {stage:{widths[0]}}  {number:{widths[1]}}  {words}"
    if one.phase_after:
        yield from (shown(_policy_line(policy)) for policy in one.policies)


def _policy_line(one: wire.PolicyForecast) -> str:
    name = f"{one.policy} of {one.place or 'the pipeline'}"
    if one.before == one.after:
        return f"  {name} stays: {one.after}"
    if not one.before:
        return f"  {name} is added: {one.after}"
    if not one.after:
        return f"  {name} is removed (was: {one.before})"
    return f"  {name} changes: {one.after} (was: {one.before})"


def forecast_data(forecast: wire.Forecast) -> list[dict[str, Any]]:
    """Return the forecast for JSON and YAML output."""
    return [
        {
            "pipeline": one.pipeline,
            "phase_before": one.phase_before or None,
            "phase_after": one.phase_after or None,
            "reason": one.reason,
            "records_come_again": one.repeated_because or None,
            "stages": [
                {
                    "stage": stage.stage,
                    "instances_before": stage.instances_before,
                    "instances_after": stage.instances_after,
                    "instances": _move_data(stage.instances),
                    "partitions": _move_data(stage.partitions),
                    "partitions_from_start": stage.partitions_from_start,
                }
                for stage in one.stages
            ],
            "policies": [
                {
                    "place": policy.place or None,
                    "policy": policy.policy,
                    "before": policy.before or None,
                    "after": policy.after or None,
                }
                for policy in one.policies
            ],
        }
        for one in forecast.pipelines
    ]


def _move_data(found: Iterable[wire.ForecastMove]) -> list[dict[str, Any]]:
    return [
        {
            "from": move.from_sidecar or None,
            "to": move.to_sidecar or None,
            "names": list(move.names),
        }
        for move in found
    ]


def _phases(one: wire.PipelineForecast) -> str:
    if not one.phase_after:
        return click.style(f"{one.phase_before} -> deleted after it has drained", fg="red")
    reason = f": {shown(one.reason)}" if one.reason else ""
    if one.phase_before == one.phase_after:
        return f"stays {one.phase_after}{reason}"
    if not one.phase_before:
        return f"will be {one.phase_after}{reason}"
    return f"{one.phase_before} -> {one.phase_after}{reason}"


def _number(stage: wire.StageForecast) -> str:
    before, after = stage.instances_before, stage.instances_after
    return f"{after}" if before == after else f"{before} -> {after}"


def _stage_words(stage: wire.StageForecast, idle: str) -> str:
    """Describe where a stage's instances and partitions start, stop and move."""
    words = [*_ways(stage.instances)] or ["stays" if stage.instances_after else idle]
    if stage.instances_after and (ways := [*_ways(stage.partitions)]):
        words.append(f"partitions: {', '.join(ways)}")
    if stage.partitions_from_start:
        noun = "partition is" if stage.partitions_from_start == 1 else "partitions are"
        words.append(f"{stage.partitions_from_start} {noun} read from the beginning")
    return "; ".join(words)


def _ways(found: Sequence[wire.ForecastMove]) -> Iterator[str]:
    for move in found[:SIDECARS_SHOWN]:
        before, after = shown(move.from_sidecar), shown(move.to_sidecar)
        if not before:
            way = f"starts on {after}"
        elif not after:
            way = f"stops on {before}"
        elif before == after:
            way = f"switches to another service on {after}"
        else:
            way = f"moves from {before} to {after}"
        yield f"{way} ({len(move.names)})" if len(move.names) > 1 else way
    if len(found) > SIDECARS_SHOWN:
        yield f"{counted(len(found) - SIDECARS_SHOWN, 'more sidecar')}"
