"""Tap the records that flow through a pipeline's sidecars, and convert them into plain data."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import Any

from conveyor_grpc.clients import RouterAdminClient, TapsClient
from conveyor_grpc.errors import ControlError, InvalidRequestError, NotFoundError
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_operations.dead_letters.data import record_data, text_of
from conveyor_operations.dead_letters.sidecars import Connect, possible_holders
from conveyor_operations.errors import UnavailableError
from conveyor_operations.table_records import row_count, rows_of, table_summary
from conveyor_registry.model import Pipeline, nearest, parse_document, parse_predicate

MASK = "***"
ROWS_SHOWN_MAX = 500
"""How many of a table's rows are sampled."""


def masked(value: Any, fields: Collection[str]) -> Any:
    """Return a JSON value with these fields hidden at any depth."""
    if isinstance(value, dict):
        return {
            name: MASK if name in fields else masked(one, fields) for name, one in value.items()
        }
    if isinstance(value, list):
        return [masked(one, fields) for one in value]
    return value


def as_data(tapped: wire.TappedRecord, fields: Collection[str]) -> dict[str, Any]:
    """Return a tapped record as plain data. Its value is parsed JSON, text, or hexadecimal.

    If there are fields to hide and the value is neither an object nor an array, the whole value is
    hidden.
    """
    record = tapped.record
    value: Any = table_summary(record) if record.HasField("table") else text_of(record.payload)
    if value is None:
        value = record.payload.hex()
    else:
        with suppress(ValueError):
            value = masked(json.loads(value), fields)
    if fields and not isinstance(value, dict | list):
        value = MASK
    data = record_data(record)
    if tapped.partition:
        data.update(partition=tapped.partition, offset=tapped.offset)
    return {
        "at": tapped.at.ToJsonString(),
        "stage": tapped.stage,
        "attempt": tapped.attempt,
        **data,
        "headers": masked(data["headers"], fields),
        "value": value,
    }


AGAIN_S = 1.0
"""The delay before reconnecting to a sidecar."""
LOOK_MAX_S = 600.0
"""The default duration of a tap."""
WAITING_MAX = 16
"""How many batches are buffered for a slow consumer. Further ones wait at the sidecars."""

OnTrouble = Callable[[str, ControlError], None]
"""Receives the address and error of a sidecar that cannot be tapped. The tap keeps retrying."""


async def stages_shown(
    client: RouterAdminClient, namespace: str, name: str, stage: str
) -> Sequence[str]:
    """Return the stages to tap in order to observe `stage`. An empty result means all stages.

    For a source, these are its direct downstream stages.

    Raises:
        NotFoundError: The pipeline or the stage does not exist.
    """
    resource = await client.get("Pipeline", name, namespace=namespace)
    if not stage:
        return ()
    pipeline = parse_document(resource.document)
    if not isinstance(pipeline, Pipeline):
        raise NotFoundError(f"{name!r} is not a pipeline")
    kinds = {one.id: one for one in pipeline.stages}
    if stage not in kinds:
        close = nearest(stage, kinds)
        meant = f"; did you mean {close!r}?" if close else f"; it has {', '.join(kinds)}"
        raise NotFoundError(f"pipeline {name!r} has no stage {stage!r}{meant}")
    if kinds[stage].source is None:
        return (stage,)
    return [edge.to_stage for edge in pipeline.edges if edge.from_stage == stage]


async def open_tap(
    client: RouterAdminClient, request: wire.TapRequest, connect: Connect, on_trouble: OnTrouble
) -> AsyncGenerator[wire.TappedRecords, None]:
    """Find the sidecars that may run the pipeline, and return the stream of their records.

    If pyarrow is installed, tables are replaced by their first rows.

    Raises:
        UnavailableError: No such sidecar is registered.
    """
    sidecars = await possible_holders(client, request.pipeline)
    endpoints = [one.endpoint for one in sidecars if not one.is_gone]
    if not endpoints:
        raise UnavailableError(f"no sidecar is registered for {request.pipeline}")
    return _opened(passing(endpoints, request, connect, on_trouble), request.filter)


async def _opened(
    batches: AsyncGenerator[wire.TappedRecords, None], condition: str
) -> AsyncGenerator[wire.TappedRecords, None]:
    async with aclosing(batches):
        async for some in batches:
            yield with_rows(some, condition)


def with_rows(some: wire.TappedRecords, condition: str) -> wire.TappedRecords:
    """Replace each readable table by those of its first rows that match a tap's filter."""
    if not any(tapped.record.HasField("table") for tapped in some.records):
        return some
    matches = parse_predicate(condition).matches if condition else None
    opened = wire.TappedRecords(passed=some.passed, looked_at=some.looked_at)
    for tapped in some.records:
        is_table = tapped.record.HasField("table")
        rows = rows_of(tapped.record, ROWS_SHOWN_MAX) if is_table else None
        if rows is None:
            opened.records.append(tapped)
            continue
        opened.looked_at = max(0, opened.looked_at - row_count(tapped.record) + len(rows))
        for row in rows:
            time_ms = row.event_time.seconds * 1_000 + row.event_time.nanos // 1_000_000
            if matches is None or matches(row.key, row.type, time_ms, row.headers):
                opened.records.add(
                    stage=tapped.stage, attempt=tapped.attempt, at=tapped.at, record=row
                )
    return opened


def require_reached(unreachable: Collection[str]) -> None:
    """Raise `UnavailableError` if a tap could not connect to some sidecar addresses."""
    if unreachable:
        raise UnavailableError(
            f"records may be missing: no connection to {', '.join(sorted(unreachable))}",
            "check that the sidecars are running and reachable from here: `conveyor get sidecars`",
        )


async def passing(
    sidecars: Iterable[str], request: wire.TapRequest, connect: Connect, on_trouble: OnTrouble
) -> AsyncGenerator[wire.TappedRecords, None]:
    """Yield batches of tapped records from these sidecars, until the generator is closed.

    Args:
        sidecars: The sidecars' addresses.
        request: The pipeline, stages and filter.
        connect: Returns a channel to a sidecar.
        on_trouble: Called when a sidecar fails. An empty batch is then yielded.

    Raises:
        InvalidRequestError: The request's filter is invalid.
    """
    seen: asyncio.Queue[wire.TappedRecords | Exception] = asyncio.Queue(WAITING_MAX)

    async def follow(place: str) -> None:
        while True:
            try:
                async with (
                    connect(place) as channel,
                    aclosing(TapsClient(channel).tap(request)) as following,
                ):
                    async for some in following:
                        await seen.put(some)
            except Exception as error:
                if isinstance(error, InvalidRequestError) or not isinstance(error, ControlError):
                    await seen.put(error)
                    return
                on_trouble(place, error)
                await seen.put(wire.TappedRecords())
            await asyncio.sleep(AGAIN_S)

    looking = [asyncio.create_task(follow(place)) for place in sorted(set(sidecars))]
    try:
        while True:
            some = await seen.get()
            if isinstance(some, Exception):
                raise some
            yield some
    finally:
        for task in looking:
            task.cancel()
        await asyncio.gather(*looking, return_exceptions=True)
