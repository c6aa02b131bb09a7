"""Outputs of a transform with state: those made from a window get its event time and key."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from conveyor_sdk.carrier import native
from conveyor_sdk.clock import TICK
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transforms import Outputs
from conveyor_sdk.record import Record
from conveyor_sdk.state.backends.state_text import key_text
from conveyor_sdk.state.emissions import Emissions, Item
from conveyor_sdk.state.record_times import is_time
from conveyor_sdk.state.window_kinds import time_of
from conveyor_sdk.wire import record_pb2


class ItemOutputs(Outputs):
    """Outputs that inherit the event time and key of their window, timer or join row.

    Args:
        request: The request being handled.
        emissions: The items taken from the function's state.
        has_record: Whether the function is the handler rather than `at_end` or `at_tick`.
        items_only: Discard outputs that are not made from an item.
    """

    def __init__(
        self,
        request: TransformRequest,
        emissions: Emissions,
        *,
        has_record: bool,
        items_only: bool = False,
    ) -> None:
        super().__init__(request)
        self._emissions = emissions
        self._has_record = has_record
        self._items_only = items_only

    def add(self, parent: int, value: object, inherited: bytes | None = None) -> None:
        """See `Outputs`."""
        if value is None:
            return
        item = None
        if self._emissions.is_involved:
            is_dated = isinstance(value, Record) and value.event_time is not None
            item = self._emissions.source(parent if self._has_record else None, warns=not is_dated)
        if item is None:
            if not self._items_only:
                Outputs.add(self, parent, value, inherited)
        elif isinstance(value, Record):
            dated = value if value.event_time else replace(value, event_time=time_of(item.moment))
            super().add(parent, dated)
        else:
            super().add(parent, value, self._inherited(parent, item))

    def add_bytes(
        self, parents: Sequence[int], others: list[bytes], values: list[object], place: int
    ) -> int:
        """See `Outputs`. A handler of batches gets the warning of `Emissions.source` here too."""
        end = super().add_bytes(parents, others, values, place)
        if end > place and self._emissions.is_involved:
            self._emissions.source(parents[place], warns=True)
        return end

    def _inherited(self, parent: int, item: Item) -> bytes:
        """Return the fields of a plain output: type and headers are those of the input."""
        others = self._request.others
        fields = others[parent] if others else b""
        if native.COMPILED and (parsed := native.record_fields.parsed([fields])):
            _, kind, headers, _ = parsed[0]
            if not headers and kind != TICK and is_time(item.moment):
                key, time = record_key(item.key), time_of(item.moment)
                if made := native.record_fields.serialized(key, kind, headers, time):
                    return made
        record = record_pb2.Record.FromString(fields)
        if record.type == TICK:  # the next stage would take the output for a tick
            record.ClearField("type")
        record.key = record_key(item.key)
        record.event_time.FromMicroseconds(item.moment)
        return record.SerializeToString(deterministic=True)


def record_key(key: object) -> bytes:
    """Return a state key as the key of a record: strings in UTF-8, other keys as JSON."""
    if key is None or isinstance(key, bytes):
        return key or b""
    return (key if isinstance(key, str) else key_text(key)).encode()
