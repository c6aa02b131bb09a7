"""Notices a transform without a database that makes something else of a record the second time.

Outputs are known by their input and their place among its outputs. So after a crash the stages
behind such a transform take other outputs for those that they have: some are lost, some come twice.
"""

from __future__ import annotations

from conveyor_sdk.carrier import LINEAGE_BYTES, Frame, TransformAnswer
from conveyor_sdk.errors import SdkError
from conveyor_sdk.wire import closed_pb2, record_pb2

SHOWN_CHARACTERS_MAX = 300

_Outputs = list[tuple[record_pb2.Record, str]]
"""Each with its route."""


class NotRepeatable(SdkError, AssertionError):  # noqa: N818 - it names what the transform is
    """A transform without a database has made different things of one record."""


class FirstAnswers:
    """What transforms have made of each record the first time."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, bytes], _Outputs] = {}

    def compare(self, stage: str, inputs: Frame, answer: TransformAnswer) -> None:
        """Hold an answer against the earlier ones; a record that has failed has none.

        Raises:
            NotRepeatable: It differs.
        """
        made: list[_Outputs] = [[] for _ in range(inputs.count)]
        for place, record in enumerate(closed_pb2.RecordRun.FromString(answer.body).records):
            route = answer.routes[place] if answer.routes else ""
            made[answer.parents[place]].append((record, route))
        failed, lineages = {failure.index for failure in answer.failures}, inputs.lineage()
        for place, outputs in enumerate(made):
            if place in failed:
                continue
            lineage = lineages[LINEAGE_BYTES * place : LINEAGE_BYTES * (place + 1)]
            first = self._known.setdefault((stage, lineage), outputs)
            if first != outputs:
                given = closed_pb2.RecordRun.FromString(inputs.body).records[place]
                raise NotRepeatable(
                    f"transform {stage} has made {_shown(first)} of {_shown([(given, '')])}, and"
                    f" {_shown(outputs)} when it came again. Without a database a transform has to"
                    " make the same of a record each time, or a crash loses and doubles outputs:"
                    " keep what it remembers in a parameter `state`"
                )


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
