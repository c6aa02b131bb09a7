"""Converts between the engine's bundles and the bytes that sidecars exchange.

The engine uses plain objects (`core/messages.py`), and on every transport a bundle is a serialized
`conveyor.service.v1.LaneMessage`. Input from peers is untrusted. Unparsable bytes, a frame with
inconsistent columns, an unknown status or a reversed range causes the whole bundle to be rejected
and its stream to be closed.
"""

from __future__ import annotations

from itertools import groupby, pairwise
from operator import itemgetter

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import MalformedFrame, Origin, lane_message
from conveyor_sdk.carrier.framing import Received
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sdk.wire import frame_pb2 as wire
from conveyor_sidecar.core import messages as core
from conveyor_sidecar.core.account.ledger import Account
from conveyor_sidecar.core.event_time.watermark import Flow, Watermark
from conveyor_sidecar.data_plane.lane_messages import only_frame, split_lane_message
from conveyor_sidecar.errors import ProtocolError

PROTOCOL = 1
_PAUSE_MAX_MS = 3_600_000
_LANES_MAX = 4_096
_REASON_CHARACTERS_MAX = 256
_TIME_MIN_US, _TIME_MAX_US = -62_135_596_800_000_000, 253_402_300_799_999_999
"""The years 1 to 9999."""

_STATUS = {
    core.LaneStatus.OPEN: wire.LANE_STATUS_OPEN,
    core.LaneStatus.FENCED: wire.LANE_STATUS_FENCED,
    core.LaneStatus.NOT_MINE: wire.LANE_STATUS_NOT_MINE,
    core.LaneStatus.BUSY: wire.LANE_STATUS_BUSY,
}
_STATUS_BACK = {number: status for status, number in _STATUS.items()}
WATERMARK_STATUS = {
    Flow.ACTIVE: wire.WATERMARK_STATUS_ACTIVE,
    Flow.IDLE: wire.WATERMARK_STATUS_IDLE,
    Flow.FINISHED: wire.WATERMARK_STATUS_FINISHED,
}
"""The wire value of each watermark status."""
_FLOWS = {number: flow for flow, number in WATERMARK_STATUS.items()}


def encode(message: core.LaneMessage) -> bytes:
    """Serialize a bundle."""
    return b"".join(encode_parts(message))


def encode_parts(message: core.LaneMessage) -> list[bytes]:
    """Serialize a bundle in parts, without copying the bodies of its frames."""
    control = message.hello or message.hello_ack or message.fenced or message.credits
    said = (
        message.accounts or message.done or message.stable or message.watermarks or message.pauses
    )
    if control or said or message.ends or message.nacks or message.taken or message.is_about_marks:
        return lane_message(_control(message), message.data)
    return lane_message(None, message.data)


def stands_alone(message: core.LaneMessage) -> bool:
    """Return whether the bundle must not be merged with adjacent bundles."""
    return message.hello is not None or message.hello_ack is not None or bool(message.ends)


def decode(data: Received) -> core.LaneMessage:
    """Parse a bundle. The result holds no reference to `data`.

    Raises:
        ProtocolError: The data is invalid; the peer is faulty or is not a sidecar.
    """
    try:
        frame = only_frame(data)
        if frame is not None:
            return core.LaneMessage(data=[frame])
        parsed, frames = split_lane_message(data)
    except DecodeError as error:
        raise ProtocolError("a peer's message is not a valid LaneMessage") from error
    except MalformedFrame as error:
        raise ProtocolError(f"a peer's frame is malformed: {error}") from error
    message = core.LaneMessage(data=frames)
    if parsed.HasField("hello"):
        message.hello = _hello(parsed.hello)
    if parsed.HasField("hello_ack"):
        message.hello_ack = _hello_ack(parsed.hello_ack)
    if parsed.fenced:
        message.fenced = [core.Fenced(item.lane, item.newer_term) for item in parsed.fenced]
    if parsed.credits:
        message.credits = [_credit(item) for item in parsed.credits]
    if parsed.accounts:
        message.accounts = [core.LaneAccount(a.lane, _account(a)) for a in parsed.accounts]
    if parsed.done:
        message.done = [_done(item) for item in parsed.done]
    if parsed.nacks:
        message.nacks = [_nack(item) for item in parsed.nacks]
    if parsed.taken:
        message.taken = [
            core.NackTaken(item.lane, item.number, item.paused_at) for item in parsed.taken
        ]
    if parsed.stable:
        try:
            message.stable = [
                core.StableMark(Origin.decode(item.origin), item.below) for item in parsed.stable
            ]
        except MalformedFrame as error:
            raise ProtocolError(f"a peer's stable mark is malformed: {error}") from error
    if parsed.commit_marks:
        try:
            message.commit_marks = [
                core.LaneCommitMark(item.lane, CommitMark.from_wire(item.mark))
                for item in parsed.commit_marks
            ]
        except ValueError as error:
            raise ProtocolError(f"a peer's commit mark is malformed: {error}") from error
    if parsed.barriers or parsed.barriers_passed:
        message.barriers = [core.MarkBarrier(b.lane, b.number) for b in parsed.barriers]
        message.barriers_passed = [
            core.MarkBarrier(b.lane, b.number) for b in parsed.barriers_passed
        ]
    if parsed.watermarks:
        message.watermarks = [_watermark(item) for item in parsed.watermarks]
    if parsed.pauses:
        message.pauses = tuple(map(_pause, parsed.pauses))
    if parsed.ends:
        message.ends = [core.End(e.lane, e.last_sequence, e.reason) for e in parsed.ends]
    return message


def _pause(item: wire.LanePause) -> core.LanePause:
    reason = item.reason[:_REASON_CHARACTERS_MAX]
    return core.LanePause(item.lane, min(item.duration_ms, _PAUSE_MAX_MS), reason, item.is_relayed)


def _control(message: core.LaneMessage) -> wire.LaneMessage:
    """Convert everything in a bundle except its frames."""
    rare = message.hello or message.hello_ack or message.fenced or message.nacks or message.pauses
    if not (rare or message.taken or message.watermarks or message.ends or message.is_about_marks):
        return _answers(message)
    return wire.LaneMessage(
        hello=None if message.hello is None else _hello_out(message.hello),
        hello_ack=None if message.hello_ack is None else _hello_ack_out(message.hello_ack),
        fenced=[wire.Fenced(lane=f.lane, newer_term=f.newer_term) for f in message.fenced],
        credits=[_credit_out(item) for item in message.credits],
        accounts=[_account_out(item.account, item.lane) for item in message.accounts],
        done=[_done_out(item) for item in message.done],
        nacks=[
            wire.Nack(
                lane=nack.lane,
                number=nack.number,
                sequence=nack.sequence,
                indexes=nack.places,
                attempt=nack.attempt,
                reason=nack.reason[:_REASON_CHARACTERS_MAX],
            )
            for nack in message.nacks
        ],
        taken=[
            wire.NackTaken(lane=item.lane, number=item.number, paused_at=item.paused_at)
            for item in message.taken
        ],
        stable=[wire.StableMark(origin=s.origin.encode(), below=s.below) for s in message.stable],
        commit_marks=[
            wire.LaneCommitMark(lane=lane, mark=mark.to_wire())
            for lane, mark in message.commit_marks
        ],
        barriers=[wire.MarkBarrier(**one._asdict()) for one in message.barriers],
        barriers_passed=[wire.MarkBarrier(**one._asdict()) for one in message.barriers_passed],
        watermarks=[
            wire.LaneWatermark(
                lane=said.lane,
                event_time_us=said.watermark.time_us,
                status=WATERMARK_STATUS[said.watermark.flow],
                silent_until_us=said.watermark.silent_us,
            )
            for said in message.watermarks
        ],
        pauses=[wire.LanePause(**one._asdict()) for one in message.pauses],
        ends=[
            wire.End(lane=e.lane, last_sequence=e.last_sequence, reason=e.reason)
            for e in message.ends
        ],
    )


def _answers(message: core.LaneMessage) -> wire.LaneMessage:
    """Convert a bundle that has only the most frequent control fields."""
    control = wire.LaneMessage()
    if message.credits:
        control.credits.extend([_credit_out(item) for item in message.credits])
    if message.accounts:
        control.accounts.extend([_account_out(one.account, one.lane) for one in message.accounts])
    if message.done:
        control.done.extend([_done_out(item) for item in message.done])
    for mark in message.stable:
        control.stable.add(origin=mark.origin.encode(), below=mark.below)
    return control


def _hello_out(hello: core.Hello) -> wire.Hello:
    return wire.Hello(
        protocol=PROTOCOL,
        protocol_min=PROTOCOL,
        sidecar=hello.sidecar,
        boot_id=hello.boot_id,
        cluster_id=hello.cluster_id,
        lanes=[
            wire.LaneOpen(
                lane=lane.lane,
                pipeline=lane.pipeline,
                pipeline_version=lane.pipeline_version,
                edge=lane.edge,
                producer=_instance_out(lane.producer),
                consumer=_instance_out(lane.consumer),
                first_open_sequence=lane.first_open_sequence,
                next_sequence=lane.next_sequence,
                account=_account_out(lane.account),
                takes_nacks=lane.takes_nacks,
                takes_ordered_nacks=lane.takes_ordered_nacks,
            )
            for lane in hello.lanes
        ],
    )


def _hello(hello: wire.Hello) -> core.Hello:
    if hello.protocol_min > PROTOCOL or hello.protocol < PROTOCOL:
        raise ProtocolError(
            f"sidecar {hello.sidecar!r} supports lane protocol {hello.protocol_min} to "
            f"{hello.protocol}; this sidecar supports {PROTOCOL}"
        )
    if len(hello.lanes) > _LANES_MAX:
        raise ProtocolError(
            f"sidecar {hello.sidecar!r} opens too many lanes at once: {len(hello.lanes)}"
        )
    return core.Hello(
        sidecar=hello.sidecar,
        boot_id=hello.boot_id,
        cluster_id=hello.cluster_id,
        lanes=[
            core.LaneOpen(
                lane=lane.lane,
                pipeline=lane.pipeline,
                pipeline_version=lane.pipeline_version,
                edge=lane.edge,
                producer=_instance(lane.producer),
                consumer=_instance(lane.consumer),
                first_open_sequence=lane.first_open_sequence,
                next_sequence=lane.next_sequence,
                account=_account(lane.account),
                takes_nacks=lane.takes_nacks,
                takes_ordered_nacks=lane.takes_ordered_nacks,
            )
            for lane in hello.lanes
        ],
    )


def _hello_ack_out(ack: core.HelloAck) -> wire.HelloAck:
    answer = wire.HelloAck(protocol=PROTOCOL, sidecar=ack.sidecar, boot_id=ack.boot_id)
    for lane in ack.lanes:
        accept = answer.lanes.add(
            lane=lane.lane,
            status=_STATUS[lane.status],
            next_sequence=lane.next_sequence,
            newer_term=lane.newer_term,
            table_revision=max(0, lane.table_revision),  # -1 means no table yet.
        )
        if lane.done is not None:
            accept.done.CopyFrom(_done_out(lane.done))
        if lane.account is not None:
            accept.account.CopyFrom(_account_out(lane.account))
        if lane.credit is not None:
            accept.credit.CopyFrom(_credit_out(lane.credit))
        if lane.retry_after_ms:
            accept.retry_after.FromMilliseconds(lane.retry_after_ms)
    return answer


def _hello_ack(ack: wire.HelloAck) -> core.HelloAck:
    if ack.protocol != PROTOCOL:
        raise ProtocolError(
            f"sidecar {ack.sidecar!r} chose unsupported lane protocol {ack.protocol}"
        )
    return core.HelloAck(
        sidecar=ack.sidecar, boot_id=ack.boot_id, lanes=[_accept(lane) for lane in ack.lanes]
    )


def _accept(lane: wire.LaneAccept) -> core.LaneAccept:
    status = _STATUS_BACK.get(lane.status)
    if status is None:
        raise ProtocolError(
            f"a peer responded to lane {lane.lane} with unknown status {lane.status}"
        )
    return core.LaneAccept(
        lane=lane.lane,
        status=status,
        next_sequence=lane.next_sequence,
        done=_done(lane.done) if lane.HasField("done") else None,
        account=_account(lane.account) if lane.HasField("account") else None,
        credit=_credit(lane.credit) if lane.HasField("credit") else None,
        newer_term=lane.newer_term,
        table_revision=lane.table_revision,
        retry_after_ms=lane.retry_after.ToMilliseconds() if lane.HasField("retry_after") else 0,
    )


def _instance_out(instance: core.StageInstance) -> wire.StageInstance:
    return wire.StageInstance(stage=instance.stage, index=instance.index, term=instance.term)


def _instance(instance: wire.StageInstance) -> core.StageInstance:
    return core.StageInstance(instance.stage, instance.index, instance.term)


def _watermark(said: wire.LaneWatermark) -> core.LaneWatermark:
    flow = _FLOWS.get(said.status)
    if flow is None:
        raise ProtocolError(
            f"a peer's watermark of lane {said.lane} has unknown status {said.status}"
        )
    time_us = said.event_time_us if said.HasField("event_time_us") else None
    silent_us = said.silent_until_us if said.HasField("silent_until_us") else None
    if not all(_TIME_MIN_US <= (one or 0) <= _TIME_MAX_US for one in (time_us, silent_us)):
        raise ProtocolError(f"a peer's watermark of lane {said.lane} is out of range")
    return core.LaneWatermark(said.lane, Watermark(time_us, flow, silent_us))


def _account_out(account: Account, lane: int = 0) -> wire.LaneAccount:
    return wire.LaneAccount(
        lane=lane, sequence=account.sequence, records=account.records, digest=account.digest
    )


def _account(said: wire.LaneAccount) -> Account:
    return Account(said.sequence, said.records, said.digest)


def _credit_out(credit: core.LaneCredit) -> wire.LaneCredit:
    return wire.LaneCredit(
        lane=credit.lane, records_limit=credit.records_limit, bytes_limit=credit.bytes_limit
    )


def _credit(credit: wire.LaneCredit) -> core.LaneCredit:
    return core.LaneCredit(credit.lane, credit.records_limit, credit.bytes_limit)


def _done_out(done: core.Done) -> wire.Done:
    said = wire.Done(
        lane=done.lane,
        low=done.low,
        ranges=[edge for pair in done.ranges for edge in pair],
        reports_total=done.reports_total,
    )
    for sequence, dead_letters, unknown in done.reports:
        report = said.reports.add(sequence=sequence, unknown=unknown)
        for origin, records in groupby(sorted(dead_letters), itemgetter(0)):
            report.dead_letters.add(origin=origin.encode(), offsets=map(itemgetter(1), records))
    for sequence, places in done.parts:
        said.parts.add(sequence=sequence, places=[edge for pair in places for edge in pair])
    return said


def _done(done: wire.Done) -> core.Done:
    found = core.Done(done.lane, done.low, _ranges(done.ranges[:], done.lane))
    if done.parts:
        found.parts = tuple(
            core.PartlyDone(part.sequence, _ranges(part.places[:], done.lane))
            for part in done.parts
        )
    found.reports_total = done.reports_total if done.HasField("reports_total") else None
    if done.reports:
        found.reports = tuple(map(_report, done.reports))
    return found


def _report(report: wire.DeadLetterReport) -> core.DeadLetterReport:
    try:
        dead_letters = {
            (Origin.decode(some.origin), offset)
            for some in report.dead_letters
            for offset in some.offsets
        }
    except MalformedFrame as error:
        raise ProtocolError(f"a peer's dead-letter report is malformed: {error}") from error
    return core.DeadLetterReport(report.sequence, dead_letters, report.unknown)


def _nack(nack: wire.Nack) -> core.Nack:
    places = nack.indexes[:]
    if not places or any(first >= second for first, second in pairwise(places)):
        raise ProtocolError(
            f"a peer's nack of lane {nack.lane} does not list records in ascending order"
        )
    return core.Nack(
        nack.lane, nack.number, nack.sequence, places, max(1, nack.attempt), nack.reason
    )


def _ranges(edges: list[int], lane: int) -> list[tuple[int, int]]:
    pairs = list(zip(edges[::2], edges[1::2], strict=False))
    if len(edges) % 2 or any(first > last for first, last in pairs):
        raise ProtocolError(f"a peer's acknowledgement ranges of lane {lane} are invalid")
    return pairs
