"""Converting a table to the types that `schema=` declares."""

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.schemas import conformed

LOCAL = datetime(2024, 1, 1, 23, 30)
MONEY = pa.decimal128(9, 2)


def converted(values: Any, kind: pa.DataType) -> Any:
    return conformed(pa.table({"c": values}), pa.schema({"c": kind}))["c"].to_pylist()


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        ([str(2**128 + 5)], MONEY),
        ([10**7], MONEY),
        ([1e300], pa.float32()),
        ([[5]], pa.list_(pa.bool_())),
        ([[LOCAL]], pa.list_(pa.date32())),
        ([{"a": 1.234}], pa.struct({"a": MONEY})),
        ([LOCAL], pa.timestamp("us", "America/New_York")),
        (pa.array([LOCAL], pa.timestamp("us", "Asia/Tokyo")), pa.timestamp("us")),
    ],
)
def test_a_value_that_would_change_is_rejected(values: Any, kind: pa.DataType) -> None:
    with pytest.raises(CodecError, match="column 'c'"):
        converted(values, kind)


def test_values_that_fit_are_converted() -> None:
    prices = [Decimal(cents).scaleb(-2) for cents in range(2000)]
    assert converted(list(map(float, prices)), MONEY) == prices
    assert converted([1, None], MONEY) == [1, None]
    assert converted([float("inf"), None], pa.float32()) == [float("inf"), None]
    assert converted([LOCAL], pa.timestamp("ms", "UTC")) == [LOCAL.replace(tzinfo=UTC)]
    nested = [[{"a": 1}, None], None, []]
    assert converted(nested, pa.list_(pa.struct({"a": pa.int8()}))) == nested
