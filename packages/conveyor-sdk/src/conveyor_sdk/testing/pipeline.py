"""`run_pipeline` and `source_of`, the entry points for testing services."""

from __future__ import annotations

import asyncio
import secrets
import sys
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from datetime import timedelta
from time import time_ns
from typing import Literal

from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.sources import Source, source
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.testing.results import PipelineRun
from conveyor_sdk.testing.run import Run
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.table_rows import table_outputs

Duration = float | str | timedelta
"""A number of seconds, or a string such as `"10s"`."""

BATCH_RECORDS = 1_000
BATCH_RECORDS_BY_CHANCE = 10
"""The batch limit in randomized runs. It is small so that a small test still makes many calls."""
OUT_OF_ORDER_S = 5.0
"""The default of a stage's `watermark.maxOutOfOrderness`."""
IDLE_TIMEOUT_S = 60.0
"""The default of a stage's `watermark.idleTimeout`."""


def source_of(values: Iterable[object], *, name: str = "values") -> Source:
    """Return a bounded source of the given values, with their indexes as stable offsets."""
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
    order: Literal["none", "key", "partition"] = "none",
) -> PipelineRun:
    """Run services as a pipeline in this process, and return what happened to the records.

    ```python
    def test_orders_are_priced():
        result = run_pipeline(source_of([{"qty": 2, "price": 3}]), priced)
        assert result.written == [{"qty": 2, "price": 3, "total": 6}]
    ```

    See `run_pipeline_async` for the arguments, and use it in async tests.
    """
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
            order=order,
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
    order: Literal["none", "key", "partition"] = "none",
) -> PipelineRun:
    """Run services as a pipeline until its sources are finished.

    Time is virtual. The watermark follows the latest acknowledged event time of the slowest source,
    and with `batch=1` it advances after each record. When all sources are finished, the transforms'
    `at_end` functions run. Durations are numbers of seconds, or strings such as `"10s"`.

    Args:
        origin: The source, or a list of sources that all feed the first stage. The source whose
            next record has the earliest event time goes first.
        *stages: The transforms in order, optionally followed by a sink.
        resume: The position to resume from for each partition, as the source yields it. With stable
            offsets, this is the first offset to read. With several sources, a partition is named
            `SOURCE/PARTITION`.
        records: Stop after this many records of each source. Required for unbounded sources.
        attempts: The number of attempts before a record is dead-lettered.
        duplicate: Deliver every batch twice to the sink and to stateful transforms.
        config: The value of `ctx.config`.
        batch: The maximum number of records per batch. Defaults to 1,000. With `crashes` or
            `disorder`, batch sizes are random and the maximum defaults to 10.
        max_out_of_orderness: How far the watermark stays behind the event time.
        idle_timeout: With `tick`, a source that is idle for this long no longer holds back the
            watermark.
        tick: Add a `clock` that ticks at this interval in virtual time. A clock never ends, so
            `at_end` does not run.
        silence: With `tick`, how long the clock continues after the last record.
        disorder: Delay each record randomly by up to this much event time. No record is late unless
            this exceeds `max_out_of_orderness`.
        crashes: The fraction of calls, from 0 to 1, in which the services crash, either before the
            commit or between the commit and the response. Each stage gets both kinds at least once.
            After a crash, caches are lost and records are redelivered in different batches. A
            stateless transform is called twice and must return the same outputs.
        seed: Reproduces the crashes and disorder of an earlier run. By default a new seed is chosen
            and printed, so pytest shows it if the test fails.
        fresh: Start like a newly applied pipeline, with empty `State` and no deduplication records.
            Rows in your own tables are kept. A transform that names no database always starts
            fresh, in a temporary one.
        order: The `order` of every edge. With `"key"`, tables are split by key as in a cluster.

    Returns:
        What happened to the records. Each is counted once, however often it was delivered.

    Raises:
        SdkError: The stages do not form a pipeline, an unbounded source has no `records` limit, an
            argument is invalid, or `tick` or `disorder` is used with a record that has no event
            time.
        NotRepeatable: With `crashes`, a stateless transform was not deterministic.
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
        table_outputs=table_outputs(sources, stages, order),
    )
    if not by_chance:
        return await Run(sources, stages, scenario).to_end()
    again = f"run_pipeline(..., seed={scenario.seed}) repeats this run"
    # Print it now, because the failure is usually a later assertion in the test.
    sys.stderr.write(f"{again}\n")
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
            raise SdkError(f"sink {stage.name} must be the last stage of the pipeline")
    if not sources:
        raise SdkError("the list of sources is empty")
    names = [one.name for one in sources]
    for one in sources:
        if not one.bounded and records is None:
            raise SdkError(f"source {one.name} is not bounded; pass records= to limit the run")
        if names.count(one.name) > 1:
            raise SdkError(
                f"several sources are named {one.name}; give each its own name, for example with "
                "source_of(values, name=...)"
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
