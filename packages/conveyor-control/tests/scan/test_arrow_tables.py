"""Tables are read in batches that fit in a message."""

from __future__ import annotations

import pyarrow as pa

from conveyor_control.scan.arrow_tables import split


def test_large_rows_among_small_ones_do_not_make_large_parts() -> None:
    sizes = [10] * 900 + [20_000] * 90 + [10] * 900 + [300_000]
    batch = pa.record_batch({"payload": [b"x" * size for size in sizes]})
    parts = list(split(batch, 100_000))
    assert pa.Table.from_batches(parts).equals(pa.Table.from_batches([batch]))
    assert all(part.nbytes <= 200_000 for part in parts[:-1])
    assert parts[-1].num_rows == 1
    assert len(parts) < 60
