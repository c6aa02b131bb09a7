"""A transform with one handler for tables and another for single records."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.calls.failures import answer_full
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.transforms import TableTransform
from conveyor_sdk.handlers.transforms import Outputs, Transform
from conveyor_sdk.wire import record_pb2


class EitherTransform(TableTransform):
    """A stateless transform that converts neither records to tables nor tables to records.

    Args:
        on_records: Handles single records, and gives the service its name.
        on_table: The handler for tables.
    """

    def __init__(self, on_records: Transform, on_table: Callable[..., Any]) -> None:
        super().__init__(on_table, Options(on_records.name), Limits(0, 0, 1), TableOptions())
        self._on_records = on_records

    async def made(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> tuple[Outputs, dict[int, BaseException]]:
        """Handle the leading inputs of one form. The sidecar redelivers any others."""
        forms = [record_pb2.Record.FromString(one).HasField("table") for one in request.others]
        made = super().made if forms and forms[0] else self._on_records.made
        if len(set(forms)) < 2:
            return await made(request, traceparent, time, given)
        count = forms.index(not forms[0])
        outputs, errors = await made(request.select(range(count)), traceparent, time, given)
        return outputs, errors | dict.fromkeys(range(count, len(forms)), answer_full())
