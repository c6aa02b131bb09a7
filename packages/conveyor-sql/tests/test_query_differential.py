"""Generated queries give DuckDB's result, whatever the batches, watermarks and crashes.

`SQL_SEEDS=17` or `SQL_SEEDS=1000-5000` selects other seeds.
"""

import os

import pytest

from sql_harness.differential import cases
from sql_harness.differential.near_misses import NEAR_MISSES
from sql_harness.differential.queries import STEPS

pytestmark = pytest.mark.slow


def seeds(count: int, *, always: range) -> list[object]:
    if chosen := os.environ.get("SQL_SEEDS"):
        first, _, last = chosen.partition("-")
        return list(range(int(first), int(last or first) + 1))
    return [n if n in always else pytest.param(n, marks=pytest.mark.long) for n in range(count)]


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(136, always=range(len(STEPS))))
def test_a_supported_query_gives_the_result_of_duckdb(seed: int) -> None:
    cases.supported(seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(5 * len(NEAR_MISSES), always=range(0, len(NEAR_MISSES), 5)))
def test_a_near_miss_is_rejected_or_right(seed: int) -> None:
    cases.near_miss(seed)
