"""What a test asks for: the services, and what is to happen to them."""

from __future__ import annotations

import asyncio
import secrets
import sys
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from datetime import timedelta
from time import time_ns

from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.sources import Source, source
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.testing.results import PipelineRun
from conveyor_sdk.testing.run import Run
from conveyor_sdk.testing.scenario import Scenario

Duration = float | str | timedelta
"""Seconds, or a text such as `"10s"`."""

BATCH_RECORDS = 1_000
BATCH_RECORDS_BY_CHANCE = 10
"""Few, so that a small test has many calls."""
OUT_OF_ORDER_S = 5.0
"""As a stage's `watermark.maxOutOfOrderness`."""
IDLE_TIMEOUT_S = 60.0
"""As its `watermark.idleTimeout`."""


def source_of(values: Iterable[object], *, name: str = "values") -> Source:
    """Return a bounded source of the given values, with their places as stable offsets."""
    listed = list(values)

    async def give(resume: int | None) -> AsyncIterator[tuple[object, int]]:
        for offset in range(resume or 0, len(listed)):
            yield listed[offset], offset

    return source(name=name, bounded=True, stable_offsets=True)(give)


def run_pipeline(
    origin: Source | Sequence[Source],
    *stages: CalledService,
    resume: Mapping[str, object] | None = None,
    records: int | None = None,
    attempts: int = 5,
    duplicate: bool = False,
    config: Mapping[str, str] | None = None,
    batch: int | None = None,
    max_out_of_orderness: Duration = OUT_OF_ORDER_S,
    idle_timeout: Duration = IDLE_TIMEOUT_S,
    tick: Duration = 0,
    silence: Duration = 0,
    disorder: Duration = 0,
    crashes: float = 0,
    seed: int | None = None,
    fresh: bool = False,
) -> PipelineRun:
    """Run a pipeline to its end; see `run_pipeline_async`, which is the form for async tests."""
    return asyncio.run(
        run_pipeline_async(
            origin,
            *stages,
            resume=resume,
            records=records,
            attempts=attempts,
            duplicate=duplicate,
            config=config,
            batch=batch,
            max_out_of_orderness=max_out_of_orderness,
            idle_timeout=idle_timeout,
            tick=tick,
            silence=silence,
            disorder=disorder,
            crashes=crashes,
            seed=seed,
            fresh=fresh,
        )
    )


async def run_pipeline_async(
    origin: Source | Sequence[Source],
    *stages: CalledService,
    resume: Mapping[str, object] | None = None,
    records: int | None = None,
    attempts: int = 5,
    duplicate: bool = False,
    config: Mapping[str, str] | None = None,
    batch: int | None = None,
    max_out_of_orderness: Duration = OUT_OF_ORDER_S,
    idle_timeout: Duration = IDLE_TIMEOUT_S,
    tick: Duration = 0,
    silence: Duration = 0,
    disorder: Duration = 0,
    crashes: float = 0,
    seed: int | None = None,
    fresh: bool = False,
) -> PipelineRun:
    """Run a pipeline until its sources are finished.

    Time is what the records say: the watermark follows the latest event time that has ended, in
    the source that is furthest behind. With `batch=1` it does so after each record. When all
    sources are read to their end, transforms give out what they have left (`at_end`). Durations
    are seconds, or texts such as `"10s"`.

    Args:
        origin: The source, or a list of sources that all lead to the first stage. The one whose
            next record has the earliest event time has its turn.
        *stages: Transforms in order, and at last perhaps a sink.
        resume: For each partition the position to resume from, as the source yields it (with stable
            offsets: the offset of the first record to read). With several sources a partition is
            named `SOURCE/PARTITION`.
        records: End after so many records of each source; unbounded sources need it.
        attempts: Tries before a record becomes a dead letter.
        duplicate: Hand every batch twice to the sink, and to transforms that have a database.
        config: What `ctx.config` holds.
        batch: Records that are carried to their end together, at most: 1,000 by default. With
            `crashes` or `disorder` each batch has a size by chance, by default up to 10.
        max_out_of_orderness: Event time by which the watermark stays behind.
        idle_timeout: With `tick`: a source without a record for so long holds no watermark.
        tick: A `clock` ticks beside the sources at this interval, in the time of their records and
            without waiting. A clock never ends, so nothing is given out by `at_end`.
        silence: With `tick`: so long the clock goes on after the last record.
        disorder: Each record comes later by chance, by this much event time at most. Up to
            `max_out_of_orderness` that makes none late.
        crashes: The share of calls, from 0 to 1, in which the services are killed: before the
            commit, or between it and the answer. Each stage meets both at least once. They forget
            what they knew of their databases, and the records come again in other batches.
            A transform without a database is asked twice, and has to answer the same.
        seed: Repeats the crashes and the disorder of an earlier run. By default a new one, which
            is printed: pytest shows it if the test fails.
        fresh: Begin as a pipeline that was applied anew: with an empty `State`, and with no record
            noted as written. Rows in tables of your own stay. A transform that names no database
            always begins so, in a temporary one.

    Returns:
        What became of the records; each counts once, however often it came.

    Raises:
        SdkError: The stages are no pipeline, an unbounded source has no end, an argument makes no
            sense, or `tick` or `disorder` meet a record without an event time.
        NotRepeatable: See `crashes`.
    """
    sources = [origin] if isinstance(origin, Source) else list(origin)
    _check_pipeline(sources, stages, records)
    disorder_us = _microseconds("disorder", disorder)
    by_chance = bool(crashes or disorder_us)
    if batch is None:
        batch = BATCH_RECORDS_BY_CHANCE if by_chance else BATCH_RECORDS
    scenario = Scenario(
        resume=resume or {},
        records=records,
        attempts=attempts,
        duplicate=duplicate,
        config=dict(config or {}),
        batch=batch,
        out_of_order_us=_microseconds("max_out_of_orderness", max_out_of_orderness),
        idle_us=_microseconds("idle_timeout", idle_timeout),
        tick_us=_microseconds("tick", tick),
        silence_us=_microseconds("silence", silence),
        disorder_us=disorder_us,
        crashes=crashes,
        seed=(secrets.randbelow(10**6) if seed is None else seed) if by_chance else None,
        incarnation=time_ns() if fresh else 0,
    )
    if not by_chance:
        return await Run(sources, stages, scenario).to_end()
    again = f"run_pipeline(..., seed={scenario.seed}) repeats this run"
    sys.stderr.write(f"{again}\n")  # what fails is mostly an assertion of the test, afterwards
    try:
        return await Run(sources, stages, scenario).to_end()
    except Exception as error:
        error.add_note(again)
        raise


def _check_pipeline(
    sources: Sequence[Source], stages: Sequence[CalledService], records: int | None
) -> None:
    for stage in stages[:-1]:
        if isinstance(stage, Sink):
            raise SdkError(f"sink {stage.name} stands before the end of the pipeline")
    if not sources:
        raise SdkError("the list of sources is empty")
    names = [one.name for one in sources]
    for one in sources:
        if not one.bounded and records is None:
            raise SdkError(f"source {one.name} is not bounded: say how many records to run")
        if names.count(one.name) > 1:
            raise SdkError(
                f"several sources are named {one.name}: give each a name of its own, as with"
                " source_of(values, name=...)"
            )


def _microseconds(name: str, duration: Duration) -> int:
    if not duration:
        return 0
    if isinstance(duration, int | float):
        duration = timedelta(seconds=duration)
    try:
        return microseconds(duration)
    except ValueError as error:
        raise SdkError(f"{name}: {error}") from error
