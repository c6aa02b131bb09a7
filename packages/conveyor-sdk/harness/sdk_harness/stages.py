"""A stage as a sidecar sees it: two instances that accept wire-format calls."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from conveyor_sdk.carrier import Origin, lineage
from conveyor_sdk.carrier.progress import CallProgress, CommitMark
from conveyor_sdk.handlers.calls.called_service import CalledService, run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.wire import record_pb2, sink_pb2
from sdk_harness.laws import Source
from sdk_harness.processes import Died, FailingSqlite, Process

PIPELINE = "default/simulated"


@dataclass(eq=False)
class Delivery:
    """One read of a record. It is acknowledged when none of its outputs is in flight."""

    source: Source
    open: int = 1
    is_redrive: bool = False
    has_dead_letter: bool = False


class Parcel(NamedTuple):
    """A record in flight to a stage. `path` distinguishes the outputs of one record."""

    delivery: Delivery
    path: int
    payload: bytes


def origin_of(partition: str) -> Origin:
    """Return the origin of a partition's records."""
    return Origin(PIPELINE, "in", partition)


def request_of(
    stage: str,
    parcels: Sequence[Parcel],
    marks: dict[str, int] | list[CommitMark],
    seconds: int,
) -> bytes:
    """Return a call.

    Args:
        stage: Its id.
        parcels: Its records.
        marks: Commit marks; or, as older sidecars send them, the acknowledged offset by partition.
        seconds: The watermark, in Unix time; 0: there is none.
    """
    call = record_pb2.Call(pipeline=PIPELINE, stage=stage)
    if seconds:
        call.watermark.FromSeconds(seconds)
    ways = sorted({(one.delivery.source[0], one.path) for one in parcels})
    request = sink_pb2.SinkRequest(
        call=call,
        records=[record_pb2.Record(payload=one.payload) for one in parcels],
        lineage=_lineages((*one.delivery.source, one.path) for one in parcels),
    )
    if isinstance(marks, dict):
        request.ended = _lineages((part, marks[part], path) for part, path in ways if marks[part])
    else:
        paths = {origin_of(one): [path for part, path in ways if part == one] for one, _ in ways}
        redriven = {
            int.from_bytes(_lineages([(*one.delivery.source, one.path)]))
            for one in parcels
            if one.delivery.is_redrive
        }
        request.progress.CopyFrom(CallProgress(marks, paths, redriven).to_wire())
    return request.SerializeToString()


def _lineages(places: Iterable[tuple[str, int, int]]) -> bytes:
    return b"".join(
        lineage(origin_of(partition), offset, path) for partition, offset, path in places
    )


class Instance:
    """A service that is restarted after every crash.

    Args:
        path: The path of the SQLite file.
        begin: Returns a new process.
        declare: Returns the service of a process.
        kind: The type of its requests.

    Attributes:
        is_busy: Whether it is suspended in a call.
    """

    def __init__(
        self,
        path: Path,
        begin: Callable[[], Process],
        declare: Callable[[FailingSqlite, Process], CalledService],
        kind: type[RecordsRequest],
    ) -> None:
        self._path, self._begin, self._declare, self._kind = path, begin, declare, kind
        self.is_busy = False
        self._start()

    def _start(self) -> None:
        self._process = self._begin()
        self._database = FailingSqlite(self._path, self._process)
        self._service = self._declare(self._database, self._process)

    def answer(self, request: bytes) -> bytes | None:
        """Return the response to a call, or None if the process died."""
        return self._live(lambda: run_unwaiting(self._service.answer(self._kind.parse(request))))

    def flush(self) -> None:
        """Flush as an idle process would."""
        self._live(self._database.flush)

    def kill(self) -> None:
        """End the process between two calls."""
        self._database.abandon()
        self._start()

    def _live(self, work: Callable[[], bytes | None]) -> bytes | None:
        result, self.is_busy = None, True
        with suppress(Died):
            result = work()
        self.is_busy = False
        if self._process.is_dead:
            self.kill()
            return None
        return result
