"""An output routed to the dead letters is stored, and the others continue downstream."""

from conveyor_sdk.carrier.columns import write_u64
from conveyor_sdk.carrier.dead_letter_routes import dead_letter_route
from conveyor_sdk.carrier.frame import from_records
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import CallFinished, Failure, FailureKind
from conveyor_sidecar.core.stage.dead_outputs import live_outputs
from sidecar_harness.harness import Harness, outputs_of

ROUTE = dead_letter_route("cannot emit\nthe window", "line 1\nline 2")


def three_outputs():
    outputs = outputs_of(("first", 0), ("window", 0), ("last", 0))
    outputs.routes = ["", ROUTE, "k"]
    return outputs


def test_the_output_is_stored_with_its_reason():
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"t": "me", "k": "other"})
    bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a")
    bench.do(CallFinished(bench.one(CallService).call_id, three_outputs()))
    letter = bench.one(StoreDeadLetter)
    assert (letter.instance.stage, letter.frame.count) == ("t", 1)
    assert b"window" in letter.frame.body
    assert letter.failures == (
        Failure(0, FailureKind.REJECT, "cannot emit the window", "line 1\nline 2"),
    )


def test_the_others_keep_their_routes_and_key_hashes():
    outputs = three_outputs()
    outputs.key_hashes = write_u64([7, 8, 9])
    frame = from_records(outputs.body, outputs.lengths, Origin("p", "src", "0"), [0, 1, 2])
    live, rest = live_outputs(frame, outputs)
    assert (list(live.offsets), rest.routes) == ([0, 2], ["", "k"])
    assert rest.key_hashes == write_u64([7, 9])
