"""A transform that asks for it learns which stage sent each record."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier import Frame, record_field
from conveyor_sdk.carrier.frame import from_records, write_u32
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.testing.table_rows import records_of
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    ServiceUp,
    Tick,
)
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.table import Slow, SourcePartition
from sidecar_harness.harness import Harness, outputs_of

PAYLOAD = b"x" * 300


def fan_in() -> Harness:
    bench = Harness(linger_ms=0)
    bench.table("src>a>t>k,src>b>t", dict.fromkeys(["src", "a", "b", "k"], "up") | {"t": "me"})
    return bench


def send(bench: Harness, stage: str) -> None:
    bench.hello(f"{stage}>t", link=stage, lane=ord(stage))
    body = record_field(Record(payload=PAYLOAD, upstream="earlier").SerializeToString())
    frame = from_records(body, write_u32([len(body)]), Origin("p", "src", "0"), [ord(stage)])
    frame = replace(frame, lane=ord(stage), sequence=1, producer_term=1)
    bench.hear(stage, LaneMessage(data=[frame]))


def senders(frame: Frame) -> list[tuple[str, bytes]]:
    return [(record.upstream, record.payload) for record in records_of(frame)]


@pytest.mark.parametrize("needs", [True, False])
def test_calls_and_dead_letters_name_the_sender_only_on_request(needs: bool) -> None:
    bench = fan_in()
    send(bench, "a")  # The service has not described itself yet.
    bench.do(ServiceUp("me/t", 2, needs_upstream=needs))
    calls = {"a": bench.one(CallService)}
    send(bench, "b")
    calls["b"] = bench.one(CallService)
    for stage, call in calls.items():
        assert senders(call.frame) == [(stage if needs else "earlier", PAYLOAD)]
        bench.do(CallFinished(call.call_id, outputs_of(), (Failure(0, FailureKind.REJECT, "no"),)))
        letter = bench.one(StoreDeadLetter)
        assert letter.frame.body == call.frame.body
        bench.do(DeadLetterStored(letter.letter_id))


def test_a_dead_letter_of_a_slow_edge_names_its_producer() -> None:
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table(
        "src>t>k,b>t",
        {"src": "me", "b": "other", "t": "other", "k": "other"},
        partitions=(SourcePartition("src", 0, "0", term=5),),
        edge={"slow": Slow.DEAD_LETTER, "timeout_ms": 5_000},
    )
    bench.open_source()
    bench.read(record_field(Record(payload=b"x").SerializeToString()).decode())
    bench.do(Tick(), after_ms=5_000)
    assert senders(bench.one(StoreDeadLetter).frame) == [("src", b"x")]
