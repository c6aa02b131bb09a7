"""The outcome of a pushed record."""

from __future__ import annotations

from enum import StrEnum

from conveyor_sdk.wire import ingress_pb2


class PushOutcome(StrEnum):
    """The outcome of a pushed record, returned by `PushClient.push` and `ctx.emit`.

    The record is acknowledged in every case, so pushing it again would duplicate it.
    """

    WRITTEN = "written"
    """Every sink that the record reached has written it, or the record was filtered."""
    DEAD_LETTERED = "dead-lettered"
    """The record, or one derived from it, is a dead letter. Other branches may have written it."""
    UNKNOWN = "unknown"
    """The outcome was not reported: a sidecar on the record's path is older than 0.3.0, an edge
    with `slow: drop` dropped records of its batch, or the report was lost with a connection.
    """


def outcomes_of(response: ingress_pb2.PushResponse, records: int) -> list[PushOutcome]:
    """Return the outcome of each record of the request that a response acknowledges."""
    outcomes = [PushOutcome.WRITTEN if response.others_written else PushOutcome.UNKNOWN] * records
    for index in response.dead_lettered:
        if index < records:
            outcomes[index] = PushOutcome.DEAD_LETTERED
    return outcomes
