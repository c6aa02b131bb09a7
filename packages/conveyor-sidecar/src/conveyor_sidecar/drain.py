"""Graceful shutdown: waits for a stopping sidecar's in-flight work to finish.

Other sidecars start its stages in the meantime. Its own instances are removed only after the drain,
because otherwise running calls would be cancelled and repeated elsewhere. Records that have not
reached a local service need no waiting, since their senders retain them.

The wait ends when nothing is in flight, when the timeout expires, or when all remaining records
depend on an unavailable peer. The last case arises when a whole cluster stops at once or a
downstream stage has lost its services. Any remaining records are logged by stage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress

from conveyor_sidecar.core.account.statistics import EngineStatistics, OpenRecords
from conveyor_sidecar.core.engine import Engine

logger = logging.getLogger(__name__)

_LOOK_S = 0.1
"""The poll interval. An interval with a call does not end the drain, as its results may be
unsent.
"""
_ALONE_S = 2.0
"""How long the remaining records may go without progress before the drain is abandoned."""


async def end_with_others(
    engine: Engine, sources_ended: Callable[[], Awaitable[None]], bound_s: float
) -> None:
    """Wait until the records read by all workers of this sidecar are acknowledged.

    Args:
        engine: An engine that has stopped reading.
        sources_ended: Notifies the other workers, and returns once they have reached this point.
        bound_s: The timeout in seconds.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(bound_s):
            while not engine.sources_ended:  # noqa: ASYNC110 - the engine is pure, so poll it
                await asyncio.sleep(_LOOK_S / 4)
            await sources_ended()


async def end_what_was_begun(
    engine: Engine, drained: asyncio.Event, services: Callable[[], Iterable[str]], bound_s: float
) -> None:
    """Wait until a draining engine has finished its work or can make no progress.

    Args:
        engine: An engine that has received `Drain`.
        drained: Set when the engine holds no more records.
        services: Returns the IDs of the local services.
        bound_s: The timeout in seconds.
    """
    time = asyncio.get_running_loop().time
    end, alone_since, called, records = time() + bound_s, time(), -1, -1
    reason = f"not drained within {bound_s:g} s"
    while time() < end:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOOK_S):
                await drained.wait()
        seen = engine.statistics()
        if drained.is_set():
            if any(one.records or one.uncommitted for one in _of_sources(seen)):
                reason = "not drained in time"
                break
            logger.info("drained: no records are in flight and all positions are committed")
            return
        called_before, called = called, sum(stage.called for stage in seen.stages.values())
        if called_before == called and not any(map(engine.service_in_use, services())):
            logger.info(
                "drained: all started work is acknowledged; senders retain the remaining records"
            )
            return
        records_before, records = records, sum(one.records for one in seen.open.values())
        if records_before != records or _others_work(engine, seen):
            alone_since = time()
        elif time() - alone_since > _ALONE_S:
            reason = "not drained: no consumer is available for the remaining records"
            break
    for line in _left(engine.statistics()):
        logger.warning("%s: %s", reason, line)


def _others_work(engine: Engine, seen: EngineStatistics) -> bool:
    """Return whether a call, a commit or another sidecar may still make progress."""
    pipelines = engine.table.pipelines
    return bool(seen.calls or seen.uncommitted) or any(
        lane.ready and lane.retained_frames and not pipelines[lane.pipeline].interrupted
        for lane in seen.lanes
        if lane.pipeline in pipelines
    )


def _of_sources(seen: EngineStatistics) -> Iterator[OpenRecords]:
    """Yield the in-flight records of source stages, which no sender retains."""
    return (held for stage, held in seen.open.items() if _reads(seen, stage))


def _reads(seen: EngineStatistics, stage: tuple[str, str]) -> bool:
    counters = seen.stages.get(stage)
    return counters is not None and counters.read > 0


def _left(seen: EngineStatistics) -> Iterator[str]:
    """Yield one description per stage that still has in-flight records."""
    for (pipeline, stage), held in seen.open.items():
        is_source = _reads(seen, (pipeline, stage))
        found = ", ".join(_parts(held, seen.now_ms, is_source=is_source))
        if found:
            yield f"stage {stage} of {pipeline} has {found}"


def _parts(held: OpenRecords, now_ms: int, *, is_source: bool) -> Iterator[str]:
    if held.calls:
        since_s = (now_ms - (held.call_since_ms or now_ms)) / 1000
        yield (
            f"{held.calls} calls without a response for up to {since_s:.0f} s; their records will "
            "be redelivered"
        )
    if held.refused:
        yield f"{held.refused} records whose dead letters could not be stored"
    if held.uncommitted:
        yield (
            f"{held.uncommitted} acknowledged records whose position is not committed; they will "
            "be read again"
        )
    if held.records and not held.calls:
        place = "they will be read again" if is_source else "their senders retain them"
        yield f"{held.records} unacknowledged records; {place}"
