"""Converts the positions of source partitions to and from messages."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import zip_longest

from conveyor_grpc.convert.services import timestamp
from conveyor_grpc.wire import checkpoint_pb2 as wire
from conveyor_raft.router import PositionCommit, PositionRecord
from conveyor_sdk.wire.tables_pb2 import CutPlan


def plan_message(cuts: Iterable[tuple[int, int]], horizon: int) -> CutPlan | None:
    """Return the message for a cut plan, or None if there is no plan."""
    if not horizon:
        return None
    return CutPlan(ranges=[bound for cut in cuts for bound in cut], horizon=horizon)


def cuts_of(plan: CutPlan) -> tuple[tuple[int, int], ...]:
    """Return the first and end offset of each table in a plan. A missing end counts as 0."""
    return tuple(zip_longest(plan.ranges[::2], plan.ranges[1::2], fillvalue=0))


def commit_of(message: wire.PositionCommit) -> PositionCommit:
    """Validate and convert a position commit.

    Raises:
        pydantic.ValidationError: A name, a number or the position is out of bounds.
    """
    return PositionCommit(
        pipeline_id=message.pipeline,
        stage=message.stage,
        partition=message.partition,
        term=message.term,
        ordinal=message.ordinal,
        position=message.position if message.HasField("position") else None,
        finished=message.finished,
        cuts=cuts_of(message.cut_plan) if message.HasField("cut_plan") else (),
        cut_horizon=message.cut_plan.horizon,
    )


def position_message(record: PositionRecord) -> wire.Position:
    """Return the message for a recorded position."""
    return wire.Position(
        pipeline=record.pipeline_id,
        stage=record.stage,
        partition=record.partition,
        term=record.term,
        ordinal=record.ordinal,
        position=record.position,
        finished=record.finished,
        committed_at=timestamp(record.committed_ms),
    )
