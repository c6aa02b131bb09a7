"""NumPy and pandas values in payloads."""

import dataclasses
from datetime import datetime
from typing import Any

import numpy as np
import pandas as pd
import pydantic
import pytest

from conveyor_sdk import CodecError
from conveyor_sdk.values.codec import codec_for, encode

NANOS = "2024-05-01T12:00:00.000000001"


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ([np.int8(-1), np.uint64(2**64 - 1), np.bool_(True)], "[-1,18446744073709551615,true]"),
        ([np.float32(0.1), np.float64(0.1), np.longdouble(0.5)], "[0.1,0.1,0.5]"),
        ([np.str_("a"), np.bytes_(b"a")], '["a","YQ=="]'),
        (
            [pd.NaT, pd.NA, np.datetime64("NaT", "s"), np.timedelta64("NaT", "s")],
            "[null,null,null,null]",
        ),
        (np.datetime64("2024-05-01"), '"2024-05-01"'),
        (np.datetime64("2024-05-01T12:00", "ns"), '"2024-05-01T12:00:00"'),
        (np.datetime64(NANOS), f'"{NANOS}"'),
        (pd.Timestamp(NANOS, tz="UTC"), f'"{NANOS}+00:00"'),
        ([np.timedelta64(1500, "ms"), pd.Timedelta(minutes=1)], "[1.5,60.0]"),
        (np.arange(4).reshape(2, 2), "[[0,1],[2,3]]"),
        (np.array([[0.1]], dtype="float32"), "[[0.1]]"),
        (np.array(7), "7"),
        (np.array(["2024-05-01", "NaT"], dtype="datetime64[ns]"), '["2024-05-01T00:00:00",null]'),
        (np.ma.array([[1, 2]], mask=[[False, True]]), "[[1,null]]"),
        (np.array([(1, 0.5)], dtype=[("a", "i4"), ("b", "f4")]), '[{"a":1,"b":0.5}]'),
        (pd.array([1, None], dtype="Int64"), "[1,null]"),
        (pd.Categorical(["a", "b"]), '["a","b"]'),
        (pd.to_datetime(["2024-05-01", None]), '["2024-05-01T00:00:00",null]'),
        (pd.Series({"id": 1, "shipped": pd.NaT}), '{"id":1,"shipped":null}'),
        (pd.DataFrame({"a": [1]}), '{"a":{"0":1}}'),
        (pd.Period("2024-05"), '"2024-05"'),
        ({np.int64(1): 2}, '{"1":2}'),
    ],
)
def test_a_value_has_the_expected_form(value, text):
    assert encode({"it": value}).decode() == f'{{"it":{text}}}'


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ({"it": np.array([1.0, np.nan])}, "it[1]: nan is not a JSON value"),
        ({"it": np.float32("inf")}, "it: inf is not a JSON value"),
        ({"it": np.complex64(1)}, "it: a complex64 is not a JSON value"),
        ({"it": np.timedelta64(1, "M")}, "has no length in seconds"),
        ({"it": pd.Series([1, 2], index=["a", "a"])}, "it: the Series has duplicate labels"),
        (pd.NaT, "NaT cannot be a record's value"),
    ],
)
def test_a_value_without_a_form_is_rejected_by_name(value, reason):
    with pytest.raises(CodecError) as raised:
        encode(value)
    assert reason in str(raised.value)


@pytest.mark.parametrize(
    "value",
    [
        np.int16(3),
        np.float32(0.1),
        np.bool_(False),
        np.array([1.5, 2.0]),
        np.datetime64(NANOS),
        np.timedelta64(1, "ns"),
        pd.Timestamp(NANOS),
        pd.Timedelta(days=1000, nanoseconds=1),
    ],
)
def test_a_hint_may_name_the_type(value):
    holder = dataclasses.make_dataclass("Row", [("it", type(value))])
    assert repr(codec_for(holder)(encode(holder(value))).it) == repr(value)


def test_a_number_too_large_for_its_type_is_rejected():
    with pytest.raises(CodecError, match="is not a float32"):
        codec_for(np.float32)(b"1e300")


def test_a_pydantic_model_may_hold_such_values():
    class Parcel(pydantic.BaseModel):
        shipped: datetime | None
        sizes: Any

    assert encode(Parcel(shipped=pd.NaT, sizes=np.arange(2))) == b'{"shipped":null,"sizes":[0,1]}'
