"""What the sources share that read a retained stream by offset: `nats` and `redis`."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta

from conveyor_connectors.shared.queues.settings import parsed_start
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Context, Reject, Source, source
from conveyor_sdk.positions.log_offsets import LogOffset, sought_time

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)
SEEK = "Run `conveyor seek PIPELINE --to start` to continue with the oldest one"
_log = logging.getLogger(__name__)


def stream_source(
    stage: Stage, read: Callable[..., AsyncIterator[object]], *, watch: bool
) -> Source:
    """Return a source with one partition and sparse, stable offsets."""
    service = source(name=stage.service, bounded=not watch, stable_offsets=True)(read)
    service.offsets_have_gaps = True
    return service


def starting_point(start: str, resume: int | None, ctx: Context) -> int | str | datetime:
    """Return where to read: at an offset, a time, `earliest` or `latest`.

    Raises:
        Busy: `start` is in the future.
    """
    if resume:
        return int(resume)
    if (milliseconds := sought_time(_identity(resume))) is not None:
        return EPOCH + milliseconds * MILLISECOND
    point = "earliest" if ctx.seeks else parsed_start(start)
    if isinstance(point, datetime) and point > datetime.now(UTC):
        raise Busy(f"start is in the future; waiting until {point.isoformat()}", after=5)
    return point


def landmark(resume: int | None) -> tuple[int, int] | None:
    """Return the numbers of the log identity `SYSTEM:OFFSET:VALUE`. A seek removes them."""
    match _identity(resume).split(b":"):
        case [_, offset, value]:
            return int(offset), int(value)
    return None


def report_loss(problem: str, action: str) -> None:
    """Log that unread input is gone, or raise `Reject` if `action` is `stop`."""
    if action == "stop":
        raise Reject(f"{problem}. {SEEK}, or set trimmed: skip to accept such losses.")
    _log.warning("%s. The source continues, because it has trimmed: skip.", problem)


def _identity(resume: int | None) -> bytes:
    return resume.log.identity if isinstance(resume, LogOffset) else b""
