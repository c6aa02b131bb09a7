"""Invariants of a sidecar's protocol behavior that the ledger cannot see.

The ledger sees only writes and commits. An engine without deduplication loses nothing, and upstream
limits mask an engine that ignores credit. Each sidecar process is therefore also checked for these
rules:

* A new frame starts within the credit that the lane's consumer has granted (R3).
* A sink never gets a record that it has accepted (R5), unless its instance restarted.
* An acknowledged source record is never resent (see `heard_ends`).
* The watermark that a service receives never decreases.
"""

from __future__ import annotations

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import (
    CallFinished,
    Event,
    LaneMessageReceived,
    SourceBatchRead,
    TableChanged,
)
from conveyor_sidecar.core.messages import LaneCredit, LaneMessage
from conveyor_sidecar.core.table import InstanceKey, StageKind
from sidecar_harness.heard_ends import HeardEnds
from sidecar_harness.ledger import Broken
from sidecar_harness.records import names_of

_Owner = tuple[InstanceKey, int]


class SidecarRules:
    """Tracks the credit, sent frames and accepted records of one sidecar process.

    Args:
        name: The sidecar's name.
        lossy: Whether links lose frames silently.
    """

    def __init__(self, name: str, lossy: bool = False) -> None:
        self._name = name
        self._granted: dict[int, tuple[int, int]] = {}
        self._sent: dict[int, tuple[int, int, int]] = {}
        self._versions: dict[str, int] = {}
        self._calls: dict[int, CallService] = {}
        self._accepted: dict[_Owner, set[bytes]] = {}
        self._watermarks: dict[_Owner, int] = {}
        self._lossy = lossy
        self._heard_ends = HeardEnds(name)

    def hears(self, event: Event) -> None:
        """Observe an event before the engine handles it."""
        if isinstance(event, LaneMessageReceived):
            self._heard_ends.hears(event.message)
            answers = event.message.hello_ack.lanes if event.message.hello_ack else []
            for credit in [*event.message.credits, *[answer.credit for answer in answers]]:
                if credit is not None:
                    self._grant(credit)
        elif isinstance(event, SourceBatchRead):
            self._heard_ends.reads(event)
        elif isinstance(event, CallFinished):
            self._accept(event)
        elif isinstance(event, TableChanged):
            self._heard_ends.learns(event)
            versions = {name: each.version for name, each in event.table.pipelines.items()}
            if versions != self._versions:
                self._versions = versions
                self._accepted.clear()

    def says(self, message: LaneMessage) -> None:
        """Check an outgoing bundle."""
        if not self._lossy:
            self._heard_ends.says(message)
        for frame in message.data:
            last, records, size = self._sent.get(frame.lane, (0, 0, 0))
            if frame.sequence <= last:
                continue
            records_limit, bytes_limit = self._granted.get(frame.lane, (0, 0))
            if records >= records_limit or size >= bytes_limit:
                raise Broken(
                    f"{self._name} sends without credit: {records} records, {size} bytes on lane "
                    f"{frame.lane}, which has {records_limit} and {bytes_limit}"
                )
            total = records + frame.count, size + len(frame.body)
            self._sent[frame.lane] = (frame.sequence, *total)

    def calls(self, call: CallService) -> None:
        """Check a call to a service."""
        owner, watermark_us = (call.instance, call.term), call.watermark_us or 0
        if watermark_us < self._watermarks.get(owner, 0):
            raise Broken(f"{self._name}: the watermark of {call.instance.stage} goes back")
        self._watermarks[owner] = watermark_us
        if call.kind is not StageKind.SINK:
            return
        self._calls[call.call_id] = call
        accepted = self._accepted.get((call.instance, call.term), set())
        for name, lineage in zip(names_of(call.frame), _lineages(call), strict=True):
            if lineage in accepted:
                raise Broken(f"{call.instance.stage} is given {name} again, which it has accepted")

    def gives_up(self, call_id: int) -> None:
        """Record that a call was abandoned, even if its response has just arrived."""
        call = self._calls.pop(call_id, None)
        if call is not None:
            self._accepted.get((call.instance, call.term), set()).difference_update(_lineages(call))

    def _grant(self, credit: LaneCredit) -> None:
        records, size = self._granted.get(credit.lane, (0, 0))
        self._granted[credit.lane] = (
            max(records, credit.records_limit),
            max(size, credit.bytes_limit),
        )

    def _accept(self, event: CallFinished) -> None:
        call = self._calls.get(event.call_id)
        failed = {failure.index for failure in event.failures}
        if call is None or max(failed, default=0) >= call.frame.count:
            return
        # With ordering, the successors of a failed record are redelivered after it.
        end = min(failed, default=None) if call.frame.key_hashes_column else None
        accepted = self._accepted.setdefault((call.instance, call.term), set())
        accepted.update(
            lineage for place, lineage in enumerate(_lineages(call)[:end]) if place not in failed
        )


def _lineages(call: CallService) -> list[bytes]:
    column = call.frame.lineage()
    return [column[place : place + 16] for place in range(0, len(column), 16)]
