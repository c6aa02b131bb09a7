"""An edit changes only what the operator has changed, and a bad edit is rejected."""

import json
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_grpc.wire.dead_letters_pb2 import Letter
from conveyor_operations import RejectedError
from conveyor_operations.dead_letters import payloads
from conveyor_operations.dead_letters.editing import Edit
from conveyor_sdk.tables import ipc
from conveyor_sdk.wire.record_pb2 import Record

TABLE = pa.table(
    {
        "id": [71, 72, 73],
        "price": [Decimal("12345678901234567.10"), None, Decimal("0.10")],
        "blob": [b"\xff\x00", b"", None],
        "at": pa.array([1_700_000_000_123_456_789] * 3, pa.timestamp("ns", "UTC")),
        "tags": [[{"name": "a"}], [], None],
        "kind": pa.array(["x", "y", "x"]).dictionary_encode(),
        "ratio": pa.array([0.1, 0.2, 0.3], pa.float32()),
    }
)
TABLE_RECORD = Record(payload=ipc.encode(TABLE), table={"rows": 3}, skipped_rows=[1])


def replaced(record: Record, old: bytes, new: bytes) -> bytes:
    text = payloads.to_text(record).replace(old, new)
    return payloads.checked(record, payloads.from_text(record, text))


@given(st.binary() | st.text().map(str.encode), st.binary())
def test_any_text_is_converted_or_rejected(payload: bytes, text: bytes) -> None:
    """Unchanged text gives the same bytes, and JSON is never replaced by something else."""
    record = Record(payload=payload)
    assert replaced(record, b"", b"") == payload
    try:
        result = payloads.checked(record, payloads.from_text(record, text))
    except RejectedError:
        return
    if payloads.form_of(record) == "json":
        json.loads(result)


@pytest.mark.parametrize(
    ("payload", "old", "new", "expected"),
    [
        (b'{"a":[0.10,1e400,123456789012345678901234.50],"b":" x "}', b"x", b"y", None),
        (b"one\r\ntwo\r\n", b"two", b"2", None),
        (b"one", b"one", b"two\n", b"two"),
        (b"\xff\x00\x0a" * 9, b"ff", b"fe", b"\xfe\x00\x0a" * 9),
    ],
)
def test_the_rest_of_a_payload_survives(payload, old, new, expected) -> None:
    """Digits, line endings and binary data are kept."""
    assert replaced(Record(payload=payload), old, new) == (expected or payload.replace(old, new))


@pytest.mark.parametrize("payload", [b"", b"{", b"NaN", b'{"a":1,"a":2}', b"\xff", b"{} {}"])
def test_json_stays_json_unless_forced(payload: bytes) -> None:
    """The default protects against a slip in the editor or an empty pipe."""
    letter = Letter(record=Record(payload=b"{}", key=b"k").SerializeToString())
    with pytest.raises(RejectedError):
        Edit(payload).applied(letter)
    forced = Edit(payload, force=True).applied(letter)
    assert Record.FromString(forced) == Record(payload=payload, key=b"k")


def test_a_table_keeps_its_types_and_row_indexes() -> None:
    """A row that has its own dead letter is hidden, and stays in its place."""
    assert payloads.to_text(TABLE_RECORD).count(b"\n") == 2
    table = ipc.decode(replaced(TABLE_RECORD, b'"id":7', b'"id":8'))
    assert table.schema == TABLE.schema
    assert table.to_pylist() == TABLE.set_column(0, "id", [[81, 72, 83]]).to_pylist()


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (b"0.10", b"0.123", "line 2 .* column 'price'"),
        (b'"name"', b'"nmae"', "'name' is missing, 'nmae' is unknown"),
        (b"}\n{", b"}{", "1 rows instead of 2"),
    ],
)
def test_a_row_must_fit_its_table(old: bytes, new: bytes, message: str) -> None:
    """Nothing is rounded or dropped silently."""
    with pytest.raises(RejectedError, match=message):
        replaced(TABLE_RECORD, old, new)
