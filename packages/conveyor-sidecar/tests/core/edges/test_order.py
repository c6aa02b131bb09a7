"""How frames carry the ordering keys of their edge."""

from conveyor_registry.model.pipeline import PARALLELISM_MAX
from conveyor_sdk.carrier.frame import merge_frames, read_u64
from conveyor_sdk.carrier.lineage import key_hash
from conveyor_sidecar.core.edges.order import by_instance, in_order, overtakers, without_records
from conveyor_sidecar.core.events import Failure, FailureKind
from conveyor_sidecar.core.table import Order
from sidecar_harness.harness import frame_of, outputs_of

RETRY, REJECT, BUSY = FailureKind.RETRY, FailureKind.REJECT, FailureKind.BUSY


def test_a_frame_carries_turns_only_where_an_order_is_kept() -> None:
    """A frame has ordering keys only on an ordered edge, so the receiver needs no other setting."""
    frame = frame_of("a1", "b1", keyed=True)
    assert in_order(frame, Order.KEY) is frame
    assert in_order(frame, Order.NONE).key_hashes is None
    assert in_order(frame_of("a1"), Order.NONE).key_hashes is None


def test_the_records_of_a_partition_have_one_turn_under_every_owner() -> None:
    """With partition order, the ordering key depends on neither the record key nor the term."""
    one = frame_of("a1", "b1", partition="0", term=1, keyed=True)
    two = frame_of("c1", partition="1", term=1, keyed=True)
    later = frame_of("d1", partition="0", term=2, keyed=True)
    turns = list(in_order(merge_frames([one, two, later]), Order.PARTITION).key_hashes or ())
    assert turns[0] == turns[1] == turns[3] != turns[2]
    assert list(in_order(one, Order.PARTITION).key_hashes or ()) == turns[:2]


def test_numbered_partitions_spread_evenly() -> None:
    """N numbered partitions spread over N instances."""
    for count in (2, 3, 5):
        one_each = merge_frames([frame_of("a", partition=str(number)) for number in range(count)])
        places = by_instance(in_order(one_each, Order.PARTITION), list(range(count)))
        assert sorted(places) == list(range(count))


def test_the_largest_stage_has_work_for_all() -> None:
    """Every instance gets records, even at the maximum parallelism."""
    frame = frame_of(*["a"] * 20_000).with_key_hashes(key_hash(b"%d" % n) for n in range(20_000))
    assert len(by_instance(frame, range(PARALLELISM_MAX))) == PARALLELISM_MAX


def test_equal_turns_go_to_one_instance_and_all_get_some() -> None:
    """Keys spread evenly over the instances, even if their indexes have gaps."""
    frame = frame_of(*map(chr, range(128)), keyed=True)
    places = by_instance(frame, [0, 2, 5])
    assert sorted(places) == [0, 2, 5]
    assert sorted(place for found in places.values() for place in found) == list(range(128))
    assert min(map(len, places.values())) >= 42


def test_what_comes_after_a_record_that_is_delivered_again_is_so_too() -> None:
    """Later records with the key of a retried record are retried too, unless it is rejected."""
    frame = frame_of("a1", "b1", "a2", "c1", "b2", "c2", keyed=True)
    failures = (Failure(2, RETRY, ""), Failure(0, RETRY, ""), Failure(1, REJECT, ""))
    assert overtakers(frame, failures, last_attempt=False) == {2}
    assert overtakers(frame, (Failure(0, RETRY, ""),), last_attempt=True) == set()
    assert overtakers(frame, (Failure(3, BUSY, ""),), last_attempt=True) == {5}
    assert overtakers(frame_of("a1", "a2"), (Failure(0, BUSY, ""),), last_attempt=False) == set()


def test_outputs_without_those_of_some_inputs() -> None:
    """Removing the outputs of some inputs keeps all columns aligned."""
    outputs = outputs_of(("A", 0), ("BB", 1), ("CCC", 2), ("D", 1))
    outputs.routes = ["x", "y", "", "x"]
    outputs.key_hashes = b"".join(bytes([number]) * 8 for number in range(4))
    left = without_records(outputs, {1})
    assert (left.body, list(left.parents), list(left.routes)) == (b"ACCC", [0, 2], ["x", ""])
    assert [turn % 256 for turn in read_u64(left.key_hashes)] == [0, 2]
    assert without_records(outputs, {3}) is outputs
