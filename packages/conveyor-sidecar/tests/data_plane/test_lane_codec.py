"""Lane messages survive a round trip, and malformed ones are rejected."""

from __future__ import annotations

import pytest

from conveyor_sdk.carrier import Origin, from_records, record_field
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sdk.wire import frame_pb2 as wire
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.core import messages as core
from conveyor_sidecar.core.account.ledger import Account
from conveyor_sidecar.core.event_time.watermark import Flow, Watermark
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.errors import ProtocolError

ORIGIN = Origin("default/p", "numbers", "a", term=3)


def frame(lane: int = 4, sequence: int = 7):
    record = record_field(record_pb2.Record(payload=b"x").SerializeToString())
    made = from_records(record * 2, write_u32([len(record)] * 2), ORIGIN, [5, 6])
    return made.on_lane(lane, sequence, 3)


FULL = core.LaneMessage(
    hello=core.Hello(
        "a",
        "boot-1",
        [
            core.LaneOpen(
                lane=4,
                pipeline="default/p",
                pipeline_version=2,
                edge="x>y",
                producer=core.StageInstance("x", 0, 3),
                consumer=core.StageInstance("y", 1, 9),
                first_open_sequence=1,
                next_sequence=8,
            )
        ],
        "cluster-1",
    ),
    hello_ack=core.HelloAck(
        "b",
        "boot-2",
        [
            core.LaneAccept(
                lane=4,
                status=core.LaneStatus.OPEN,
                next_sequence=3,
                done=core.Done(4, 2, [(4, 5)]),
                account=Account(5, 900, 2**32 - 1),
                credit=core.LaneCredit(4, 10, 1000),
            ),
            core.LaneAccept(lane=5, status=core.LaneStatus.FENCED, newer_term=12),
            core.LaneAccept(lane=6, status=core.LaneStatus.NOT_MINE, table_revision=44),
            core.LaneAccept(lane=7, status=core.LaneStatus.BUSY, retry_after_ms=250),
        ],
    ),
    fenced=[core.Fenced(1, 2)],
    credits=[core.LaneCredit(1, 2, 3)],
    accounts=[core.LaneAccount(1, Account(8, 4_000, 77))],
    done=[core.Done(1, 2, [(5, 6), (8, 8)], (core.PartlyDone(4, [(0, 2), (9, 9)]),))],
    stable=[core.StableMark(ORIGIN, 99)],
    commit_marks=[core.LaneCommitMark(1, CommitMark(ORIGIN, 9, ((0, 3), (4, 9)), 0, 2, True))],
    barriers=[core.MarkBarrier(1, 5)],
    pauses=(core.LanePause(2, 1_500, "429", is_relayed=True),),
    barriers_passed=[core.MarkBarrier(2, 6)],
    watermarks=[
        core.LaneWatermark(1, Watermark(-5, Flow.ACTIVE)),
        core.LaneWatermark(2, Watermark(0, Flow.IDLE)),
        core.LaneWatermark(3, Watermark(None, Flow.FINISHED)),
    ],
    data=[frame()],
    ends=[core.End(1, 9, "over")],
)


def test_a_full_bundle_survives_the_wire() -> None:
    """Every field of a lane message survives a round trip."""
    assert lane_codec.decode(lane_codec.encode(FULL)) == FULL


@pytest.mark.parametrize("total", [None, 0, 7])
def test_dead_letter_reports_survive_the_wire(total) -> None:
    other = ORIGIN._replace(partition="other")
    report = core.DeadLetterReport(3, {(ORIGIN, 1), (ORIGIN, 5), (other, 1)}, unknown=True)
    message = core.LaneMessage(done=[core.Done(1, 3, reports=(report,), reports_total=total)])
    assert lane_codec.decode(lane_codec.encode(message)) == message


def test_bundles_joined_are_their_sum() -> None:
    """Concatenated messages decode as their merge, so queued ones can be sent together."""
    first = core.LaneMessage(credits=[core.LaneCredit(1, 2, 3)], data=[frame(sequence=1)])
    second = core.LaneMessage(done=[core.Done(1, 2)], data=[frame(sequence=2)])
    joined = lane_codec.decode(lane_codec.encode(first) + lane_codec.encode(second))
    assert [item.sequence for item in joined.data] == [1, 2]
    assert (len(joined.credits), len(joined.done)) == (1, 1)
    assert not lane_codec.stands_alone(first)
    assert lane_codec.stands_alone(FULL)


def test_a_sidecar_without_a_table_can_say_not_mine() -> None:
    """Revision -1, which means no table yet, is encoded as 0."""
    ack = core.HelloAck("b", "1", [core.LaneAccept(1, core.LaneStatus.NOT_MINE, table_revision=-1)])
    decoded = lane_codec.decode(lane_codec.encode(core.LaneMessage(hello_ack=ack)))
    assert decoded.hello_ack is not None
    assert decoded.hello_ack.lanes[0].table_revision == 0


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\xff\xff", "not a valid LaneMessage"),
        (
            wire.LaneMessage(data=[wire.Data(lane=1, count=3)]).SerializeToString(),
            "malformed",
        ),
        (
            wire.LaneMessage(
                hello=wire.Hello(protocol=9, protocol_min=9, sidecar="new")
            ).SerializeToString(),
            "supports lane protocol 9",
        ),
        (
            wire.LaneMessage(hello_ack=wire.HelloAck(protocol=7)).SerializeToString(),
            "chose unsupported lane protocol 7",
        ),
        (
            wire.LaneMessage(
                hello_ack=wire.HelloAck(protocol=1, lanes=[wire.LaneAccept(lane=3)])
            ).SerializeToString(),
            "unknown status",
        ),
        (
            wire.LaneMessage(done=[wire.Done(lane=1, ranges=[5, 4])]).SerializeToString(),
            "ranges of lane 1 are invalid",
        ),
        (
            wire.LaneMessage(
                done=[wire.Done(lane=1, parts=[wire.PartlyDone(sequence=1, places=[3])])]
            ).SerializeToString(),
            "ranges of lane 1 are invalid",
        ),
        (
            wire.LaneMessage(stable=[wire.StableMark(origin=b"\xff")]).SerializeToString(),
            "stable mark is malformed",
        ),
        (
            wire.LaneMessage(watermarks=[wire.LaneWatermark(lane=1)]).SerializeToString(),
            "watermark of lane 1 has unknown status 0",
        ),
        (
            wire.LaneMessage(
                watermarks=[wire.LaneWatermark(lane=1, event_time_us=2**62, status=1)]
            ).SerializeToString(),
            "watermark of lane 1 is out of range",
        ),
    ],
)
def test_what_is_no_bundle_is_refused_as_a_whole(data: bytes, reason: str) -> None:
    """An invalid message raises `ProtocolError` with the reason."""
    with pytest.raises(ProtocolError, match=reason):
        lane_codec.decode(data)
