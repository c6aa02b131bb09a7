"""A value's conversion does not depend on the other values of its column."""

import pyarrow as pa
import pytest

from conveyor_connectors.files.casting import cast_column, cast_values
from conveyor_connectors.shared.casts import Cast


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "usual"),
    [("time", "1000-01-01T00:00:00+01:00"), ("date", "1000-01-01"), ("integer", "0010")],
)
def test_one_odd_character_among_values_of_the_same_length(kind, usual):
    cast = Cast(type=kind)
    for at in range(len(usual)):
        for odd in "09x:/ \0":
            values = [usual, usual[:at] + odd + usual[at + 1 :], usual]
            expected, faults = cast_values(values, cast)
            column, found = cast_column(pa.chunked_array([["skipped", *values]])[1:], cast)
            assert (column.to_pylist(), found) == (expected.to_pylist(), faults)
