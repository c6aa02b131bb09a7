"""Passes samples through a real SQL stage in this process, and warns about their pitfalls."""

from __future__ import annotations

import logging
import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from datetime import timedelta

import numpy as np
import pyarrow as pa

from conveyor_cli.connectors.samples import Sample
from conveyor_connectors.files.batches import FULL_BYTES
from conveyor_connectors.files.unread_files import FILES_MAX
from conveyor_operations.pipelines.queries import StageQuery
from conveyor_registry.core.data_effects import counted
from conveyor_sdk import sink
from conveyor_sdk.errors import SdkError
from conveyor_sdk.tables.json_texts import is_text
from conveyor_sdk.tables.row_metadata import row_times
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.testing.pipeline import OUT_OF_ORDER_S
from conveyor_sql.declaration import sql
from conveyor_sql.description import inputs
from conveyor_sql.planning import syntax
from conveyor_sql.running.inputs import is_used
from conveyor_sql.sandbox import Sandbox

_NEVER_LATE = timedelta(days=100 * 365)


def run_stage(
    query: StageQuery, samples: Mapping[str, Sample]
) -> tuple[pa.Table | None, list[str]]:
    """Return the rows that a sink would hold in the end, if any, and the dead letters' reasons.

    Raises:
        SdkError: The stage would stop.
    """
    results: list[pa.Table] = []

    @sink(name="sql-results")
    def collect(table: pa.Table) -> None:
        results.append(table)

    stage = sql(
        "sql-query",
        query.query,
        tables={name: samples[name].rows for name in query.references},
        event_time=query.event_time,
        time_zone=query.time_zone,
    )
    sources = [
        source_of(_batches(sample.rows), name=name, event_time=sample.event_time)
        for name, sample in samples.items()
        if name not in query.references
    ]
    logging.disable(logging.ERROR)  # The command reports the failures and warnings itself.
    try:
        with warnings.catch_warnings(action="ignore"):
            run = run_pipeline(sources, stage, collect, max_out_of_orderness=_NEVER_LATE)
    finally:
        logging.disable(logging.NOTSET)
    letters = [one.reason for one in run.dead_letters]
    for reason in letters:
        if "No record is lost" in reason:  # A test run dead-letters what a sidecar keeps retrying.
            raise SdkError(reason.partition("No record is lost")[0].strip())
    for reason in run.source_failures.values():
        raise SdkError(reason)
    if not results:
        return None, letters
    rows, key = pa.concat_tables(results, promote_options="permissive"), query.plan().upsert_key
    return rows if key is None else _latest(rows, key), letters


def _batches(rows: pa.Table) -> list[pa.Table]:
    """Divide rows as the `files` source does, because a stage's limits apply to each batch."""
    size = max(1, len(rows) * FULL_BYTES // max(1, rows.nbytes))
    return [rows.slice(start, size) for start in range(0, len(rows), size)]


def _latest(upserts: pa.Table, key: Sequence[str]) -> pa.Table:
    numbered = upserts.append_column("$row", pa.array(np.arange(len(upserts))))
    groups = ", ".join(map(syntax.quote, key))
    query = f'FROM upserts SELECT max("$row") GROUP BY ({groups}) ORDER BY 1'
    with closing(Sandbox()) as sandbox:
        return upserts.take(sandbox.run(query, {"upserts": numbered})[0])


def empty_cell_warnings(query: StageQuery, name: str, sample: Sample) -> Iterator[str]:
    """Warn about the empty cells of a CSV file that the query reads as empty strings."""
    nodes = inputs(query.plan())
    for field in sample.rows.schema if sample.is_csv else ():
        is_read = is_text(field.type) and any(is_used(node, field.name) for node in nodes)
        if is_read and sample.rows[field.name].index("").as_py() >= 0:
            yield (
                f"the empty cells of column {field.name!r} are '', whereas DuckDB reads NULL; for "
                f"""NULL, add --config '{name}={{nullValues: [""]}}', and set it in the manifest"""
            )


def disorder_warnings(name: str, sample: Sample, column: str) -> Iterator[str]:
    """Warn about the rows that the default watermark could overtake, depending on timing.

    Only the order within each file matters, unless there are too many for the source to inspect.
    """
    times = row_times(sample.rows, column).cast(pa.int64()).to_numpy(zero_copy_only=False)
    ends = np.cumsum(sample.file_rows if len(sample.file_rows) <= FILES_MAX else [len(times)])
    delays_s = (
        np.concatenate([np.fmax.accumulate(one) - one for one in np.split(times, ends)]) / 1e6
    )
    if count := int((delays_s > OUT_OF_ORDER_S).sum()):
        yield (
            f"{name} is not sorted by {column}, so {counted(count, 'row')} could be late; give the "
            f"stage `lateness: {math.ceil(np.nanmax(delays_s) / 60)}m` or more"
        )
