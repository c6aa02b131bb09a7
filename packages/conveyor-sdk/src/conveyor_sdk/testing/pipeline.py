"""`run_pipeline`, the entry point for testing services and manifests."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from datetime import timedelta
from os import PathLike
from pathlib import Path
from secrets import randbelow
from time import time_ns
from typing import Literal

from conveyor_sdk.errors import ConfigError, SdkError
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.testing.manifests import ManifestTest
from conveyor_sdk.testing.results import PipelineRun
from conveyor_sdk.testing.run import Run
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.topology import Stage, in_line

Duration = float | str | timedelta
"""A number of seconds, or a string such as `"10s"`."""

ATTEMPTS = 5
BATCH_RECORDS = 1_000
BATCH_RECORDS_BY_CHANCE = 10
"""The batch limit in randomized runs. It is small so that a small test still makes many calls."""
OUT_OF_ORDER_S = 5.0
"""The default of a stage's `watermark.maxOutOfOrderness`."""
IDLE_TIMEOUT_S = 60.0
"""The default of a stage's `watermark.idleTimeout`."""
_SET_BY_MANIFEST = (
    ("attempts", ATTEMPTS, "retry.attempts"),
    ("config", None, "a stage's config"),
    ("max_out_of_orderness", OUT_OF_ORDER_S, "watermark.maxOutOfOrderness"),
    ("idle_timeout", IDLE_TIMEOUT_S, "watermark.idleTimeout"),
    ("tick", 0, "a clock source"),
    ("order", "none", "an edge's order"),
)
"""The arguments that a manifest replaces, each with its default and its replacement."""


def run_pipeline(
    origin: Source | Sequence[Source] | str | PathLike[str],
    *stages: Service,
    resume: Mapping[str, object] | None = None,
    records: int | None = None,
    attempts: int = ATTEMPTS,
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
    fixtures: Mapping[str, object] | None = None,
    secrets: Mapping[str, str] | None = None,
    pipeline: str | None = None,
) -> PipelineRun:
    """Run services as a pipeline in this process, and return what happened to the records.

    ```python
    def test_orders_are_priced():
        result = run_pipeline(source_of([{"qty": 2, "price": 3}]), priced)
        assert result.written == [{"qty": 2, "price": 3, "total": 6}]


    def test_the_manifest():
        result = run_pipeline("shop.yaml", priced, fixtures={"orders": [{"qty": 2, "price": 3}]})
        assert len(result.written_to["warehouse"]) == 1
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
            fixtures=fixtures,
            secrets=secrets,
            pipeline=pipeline,
        )
    )


async def run_pipeline_async(
    origin: Source | Sequence[Source] | str | PathLike[str],
    *stages: Service,
    resume: Mapping[str, object] | None = None,
    records: int | None = None,
    attempts: int = ATTEMPTS,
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
    fixtures: Mapping[str, object] | None = None,
    secrets: Mapping[str, str] | None = None,
    pipeline: str | None = None,
) -> PipelineRun:
    """Run services as a pipeline until its sources are finished.

    Time is virtual. The watermark follows the latest acknowledged event time of the slowest source,
    and with `batch=1` it advances after each record. When all sources are finished, the transforms'
    `at_end` functions run. Durations are numbers of seconds, or strings such as `"10s"`.

    Args:
        origin: The source, or a list of sources that all feed the first stage. The source whose
            next record has the earliest event time goes first. Or the path of a manifest, or of a
            directory of manifests, which then sets `attempts`, `config`, `max_out_of_orderness`,
            `idle_timeout`, `tick` and `order` for each stage.
        *stages: The transforms and lookups in order, optionally followed by a sink. With a
            manifest, the services that it names, in any order.
        resume: The position to resume from for each partition, as the source yields it. With stable
            offsets, this is the first offset to read. With several sources, a partition is named
            `SOURCE/PARTITION`.
        records: Stop after this many records of each source. Required for unbounded sources.
        attempts: The number of attempts before a record is dead-lettered.
        duplicate: Deliver every batch twice to the sink and to stateful transforms.
        config: The `config` of every stage.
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
        fixtures: Replacements for a manifest's stages, by stage ID: a list of values for a source,
            a mapping for a lookup, None for a sink that only collects, or another service. Sink
            connectors only collect by default. `STAGE.TABLE` replaces a reference table of a SQL
            stage with a list of rows, a table or a frame.
        secrets: The values of a manifest's secret references, as in `{"env:PASSWORD": "test"}`.
        pipeline: The name of the pipeline to run, if the manifests have several.

    Returns:
        What happened to the records. Each is counted once, however often it was delivered.

    Raises:
        SdkError: The stages do not form a pipeline, an unbounded source has no `records` limit, an
            argument, the manifest or a `config` is invalid, or `tick` or `disorder` is used with a
            record that has no event time.
        NotRepeatable: With `crashes`, a stateless transform was not deterministic.
    """
    disorder_us = _microseconds("disorder", disorder)
    by_chance = bool(crashes or disorder_us)
    if batch is None:
        batch = BATCH_RECORDS_BY_CHANCE if by_chance else BATCH_RECORDS
    async with AsyncExitStack() as resources:
        if isinstance(origin, str | PathLike):
            _reject_settings(attempts, config, max_out_of_orderness, idle_timeout, tick, order)
            test = ManifestTest(Path(origin), pipeline, stages, fixtures or {}, secrets or {})
            topology = await test.stages(resources)
        elif fixtures or secrets or pipeline:
            raise SdkError("fixtures=, secrets= and pipeline= need a manifest; pass its path first")
        else:
            like = Stage("", None, dict(config or {}), attempts)
            like.out_of_order_us = _microseconds("max_out_of_orderness", max_out_of_orderness)
            like.idle_us = _microseconds("idle_timeout", idle_timeout)
            sources = [origin] if isinstance(origin, Source) else list(origin)
            topology = in_line(sources, stages, like, order, _microseconds("tick", tick))
        _check_stages(topology, records)
        scenario = Scenario(
            resume=resume or {},
            records=records,
            duplicate=duplicate,
            batch=batch,
            tick_us=max(stage.tick_us for stage in topology),
            silence_us=_microseconds("silence", silence),
            disorder_us=disorder_us,
            crashes=crashes,
            seed=(randbelow(10**6) if seed is None else seed) if by_chance else None,
            incarnation=time_ns() if fresh else 0,
        )
        return await _run(topology, scenario)


async def _run(stages: Sequence[Stage], scenario: Scenario) -> PipelineRun:
    if scenario.seed is None:
        return await Run(stages, scenario).to_end()
    again = f"run_pipeline(..., seed={scenario.seed}) repeats this run"
    # Print it now, because the failure is usually a later assertion in the test.
    sys.stderr.write(f"{again}\n")
    try:
        return await Run(stages, scenario).to_end()
    except Exception as error:
        error.add_note(again)
        raise


def _reject_settings(*values: object) -> None:
    """Reject the arguments that a manifest replaces, given in the order of `_SET_BY_MANIFEST`."""
    for (name, default, key), value in zip(_SET_BY_MANIFEST, values, strict=True):
        if value != default:
            raise SdkError(f"{name}= cannot be used with a manifest; use {key} in the manifest")


def _check_stages(stages: Sequence[Stage], records: int | None) -> None:
    clocks = [stage.name for stage in stages if stage.tick_us]
    if len(clocks) > 1 or not any(isinstance(stage.service, Source) for stage in stages):
        raise SdkError(
            "a test can run one clock, whose time comes from the records of other sources; "
            f"replace {clocks[-1]} with a fixture"
        )
    for stage in stages:
        if isinstance(stage.service, Source) and not stage.service.bounded and records is None:
            raise SdkError(f"source {stage.name} is not bounded; pass records= to limit the run")
        for key, value in stage.config.items():
            if not isinstance(value, str | bytes):
                raise SdkError(f"config: pass the value of {key!r} as a string, as a cluster does")
        try:
            if stage.service is not None:
                stage.service.config_argument(stage.config)
        except ConfigError as error:
            raise ConfigError(f"stage {stage.name}: config: {error}") from None


def _microseconds(name: str, duration: Duration) -> int:
    if not duration:
        return 0
    if isinstance(duration, int | float):
        duration = timedelta(seconds=duration)
    try:
        return microseconds(duration)
    except ValueError as error:
        raise SdkError(f"{name}: {error}") from error
