"""Detects a stateless transform whose outputs differ when a record is redelivered.

An output's ID derives from its input and its index among that input's outputs. After a crash,
downstream stages would mistake different outputs for ones that they already have, so some would be
lost and others duplicated.
"""

from __future__ import annotations

import json

from conveyor_sdk.carrier import LINEAGE_BYTES, Frame, TransformAnswer
from conveyor_sdk.errors import SdkError
from conveyor_sdk.testing.table_rows import rows_of
from conveyor_sdk.testing.topology import Stage, takes_tables
from conveyor_sdk.wire import closed_pb2, record_pb2

SHOWN_CHARACTERS_MAX = 300

_Outputs = list[tuple[record_pb2.Record, str]]
"""Each output with its route."""


class NotRepeatable(SdkError, AssertionError):  # noqa: N818 - named for the transform
    """A stateless transform returned different outputs for the same record."""


class FirstAnswers:
    """The outputs that each transform first returned for each record."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, bytes], _Outputs] = {}

    def compare(self, stage: Stage, inputs: Frame, answer: TransformAnswer) -> None:
        """Compare a response with earlier ones for the same records, ignoring failed records.

        Raises:
            NotRepeatable: The outputs differ.
        """
        made: list[_Outputs] = [[] for _ in range(inputs.count)]
        for place, record in enumerate(closed_pb2.RecordRun.FromString(answer.body).records):
            route = answer.routes[place] if answer.routes else ""
            if record.HasField("table") or takes_tables(stage.service):
                _normalize(record)
            made[answer.parents[place]].append((record, route))
        failed, lineages = {failure.index for failure in answer.failures}, inputs.lineage()
        for place, outputs in enumerate(made):
            if place in failed:
                continue
            lineage = lineages[LINEAGE_BYTES * place : LINEAGE_BYTES * (place + 1)]
            first = self._known.setdefault((stage.name, lineage), outputs)
            if first != outputs:
                given = closed_pb2.RecordRun.FromString(inputs.body).records[place]
                if given.HasField("table"):
                    _normalize(given)
                raise NotRepeatable(
                    f"transform {stage.name} returned {_shown(first)} for {_shown([(given, '')])}, "
                    f"but {_shown(outputs)} on redelivery. A stateless transform must be "
                    "deterministic, or a crash loses and duplicates outputs; keep its state in a "
                    "`state` parameter"
                )


def _normalize(record: record_pb2.Record) -> None:
    """Replace a table or a row with a text that a widening of its inferred schema leaves alone."""
    try:
        rows = rows_of(record.payload) if record.HasField("table") else json.loads(record.payload)
    except ValueError:
        return
    record.payload = repr(_narrowed(rows)).encode()
    record.ClearField("row_schema")


def _narrowed(value: object) -> object:
    if isinstance(value, dict):
        return {name: _narrowed(one) for name, one in sorted(value.items()) if one is not None}
    if isinstance(value, list):
        return list(map(_narrowed, value))
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _shown(outputs: _Outputs) -> str:
    texts = []
    for record, route in outputs:
        others = [f"{field.name}={value!r}" for field, value in record.ListFields()]
        others = [" ".join(one.split()) for one in others if not one.startswith("payload=")]
        others += [f"to={route!r}"] if route else []
        payload = record.payload.decode(errors="backslashreplace")
        texts.append(f"{payload} ({', '.join(others)})" if others else payload)
    text = ", ".join(texts) or "nothing"
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:SHOWN_CHARACTERS_MAX]}..."
