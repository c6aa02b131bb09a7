"""A source's batches are numbered in order, or rejected with a reason."""

import pytest

from conveyor_sdk.carrier.frame import write_u64
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.events import Oversize, SourceBatchRead
from conveyor_sidecar.core.source.batches import BatchRejected, number_batch
from conveyor_sidecar.core.table import InstanceKey
from sidecar_harness.harness import records_of

ORIGIN = Origin("p", "src", "0", 0, 3)


def batch(*names: str, **fields: object) -> SourceBatchRead:
    body, lengths = records_of(*names)
    values = {"position": b"p", **fields}
    return SourceBatchRead(InstanceKey("p", "src", 0), 1, "0", body, lengths, **values)


def test_ordinals_follow_those_given_before() -> None:
    """Ordinals are consecutive and in reading order."""
    made = number_batch(batch("a", "b"), ORIGIN, 10, stable=False)
    assert (list(made.frame.offsets), made.end) == ([10, 11], 12)


def test_named_records_take_their_place_in_the_order() -> None:
    """Oversize records get ordinals wherever they are in the batch."""
    named = (Oversize(0, 9), Oversize(0, 9), Oversize(1, 9), Oversize(2, 9))
    made = number_batch(batch("a", "b", oversize=named), ORIGIN, 5, stable=False)
    assert list(made.frame.offsets) == [7, 9]
    assert made.end == 11
    assert [failure.reason[:9] for _, failure in made.named] == [
        "record 5 ",
        "record 6 ",
        "record 8 ",
        "record 10",
    ]


def test_a_record_without_a_form_has_its_source_s_reason() -> None:
    """A record that cannot be encoded keeps its ordinal and the source's reason."""
    unfit = Oversize(1, 0, reason="t: nan is not a JSON value", detail="{'t': nan}")
    made = number_batch(batch("a", "b", oversize=(unfit,)), ORIGIN, 5, stable=False)
    ((named, failure),) = made.named
    assert named.ordinal == 6
    assert (failure.reason, failure.detail) == ("t: nan is not a JSON value", "{'t': nan}")


def test_stable_offsets_are_the_source_s_own() -> None:
    """Stable offsets may have gaps, and a batch ends after its last record, even if oversize."""
    event = batch(
        "a", "b", offsets=write_u64([20, 30]), oversize=(Oversize(2, 9),), oversize_offsets=(31,)
    )
    made = number_batch(event, ORIGIN, 20, stable=True)
    assert list(made.frame.offsets) == [20, 30]
    assert made.end == 32


@pytest.mark.parametrize(
    ("fields", "stable", "text"),
    [
        ({"position": b""}, False, "0 bytes; it must have 1 to 1024"),
        ({"oversize": (Oversize(3, 1),)}, False, "outside its batch"),
        ({"oversize": (Oversize(2, 1), Oversize(1, 1))}, False, "out of order"),
        ({"key_hashes": write_u64([1])}, False, "key_hashes has 8 bytes; 2 records need 16"),
        ({"offsets": write_u64([7])}, True, "2 records with 1 offsets"),
        ({"offsets": write_u64([7, 8]), "oversize": (Oversize(0, 1),)}, True, "1 tombstones"),
        ({"offsets": write_u64([7, 7])}, True, "offset 7 came after 7"),
        ({"offsets": write_u64([4, 8])}, True, "offset 4 came after 4"),
    ],
)
def test_a_batch_that_breaks_the_contract_is_refused(
    fields: dict[str, object], stable: bool, text: str
) -> None:
    """An invalid batch is rejected entirely, with a message that says why."""
    with pytest.raises(BatchRejected, match=text):
        number_batch(batch("a", "b", **fields), ORIGIN, 5, stable=stable)
