"""The `files` source holds its watermark back for the files that it has yet to read."""

import gzip
from datetime import UTC, datetime
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from conveyor_connectors.files import batches, unread_files
from conveyor_sdk.source_events import LOWEST_WATERMARK_LIMIT, NO_WATERMARK_LIMIT

SECOND = 1_000_000


def times(first, count):
    return [datetime.fromtimestamp(first + n, UTC) for n in range(count)]


def csv(first, count=2):
    return "n,t\r\n" + "".join(f"1,{one.isoformat()}\r\n" for one in times(first, count))


def parquet(first, count):
    stream = pa.BufferOutputStream()
    pq.write_table(
        pa.table({"t": pa.array(times(first, count), pa.timestamp("ms", "UTC"))}), stream
    )
    return bytes(stream.getvalue())


def limits(loaded):
    """Return the limit of each row in seconds, or None."""
    found = [[one.time_us for one in loaded.limits if one.offset <= at] for at in loaded.offsets]
    return [one[-1] // SECOND if one and one[-1] < NO_WATERMARK_LIMIT else None for one in found]


@pytest.fixture
def load(load, monkeypatch):
    monkeypatch.setattr(batches, "FULL_BYTES", 1)
    return partial(load, eventTime="t")


@pytest.fixture
def unordered(inbox):
    for name, first in zip("abcde", (50, 30, 10, 70, 90), strict=True):
        (inbox / f"{name}.csv").write_text(csv(first))


def test_the_limit_is_the_earliest_start_of_the_remaining_files(load, unordered):
    assert limits(load()) == [10] * 6 + [70, 70, 90, 90]


def test_a_restart_considers_repeated_and_new_files(load, unordered, inbox):
    resume = load().offsets[0] + 1
    (inbox / "0.csv").write_text(csv(80))
    assert limits(load(resume, term=2)) == [10] * 5 + [70, 70] + [80] * 4


def test_a_watching_source_has_no_limit(load, unordered):
    assert not load(watch=True, settle="0s", each=lambda got: len(got.rows) == 10).limits


def test_too_many_files_are_not_inspected(load, unordered, monkeypatch, caplog):
    monkeypatch.setattr(unread_files, "FILES_MAX", 4)
    assert not load().limits
    assert "more than 4 files" in caplog.text


LINES = "".join(f'{{"t": "{one.isoformat()}"}}\n' for one in times(7, 2500)).encode()
FILES = {
    "jsonl": (LINES, 7 * SECOND),
    "jsonl.gz": (gzip.compress(LINES), 7 * SECOND),
    "jsonl.zst": (bytes(pa.compress(LINES, "zstd")), 7 * SECOND),
    "bad-rows.jsonl": (b'{"t": "soon"}\n{"t": null}\n{\n' + LINES, 7 * SECOND),
    "utf-16.csv": (csv(7, 100).encode("utf-16"), 7 * SECOND),
    "parquet": (parquet(7, 100), 7 * SECOND),
    "empty.parquet": (parquet(7, 0), 90 * SECOND),
    "empty.csv": (b"n,t\n", 90 * SECOND),
    "empty.jsonl": (b"", 90 * SECOND),
    "nulls.jsonl": (b'{"t": null}\n' * 60 + LINES, LOWEST_WATERMARK_LIMIT),
    "long.jsonl": (b" " * 70_000 + LINES, LOWEST_WATERMARK_LIMIT),
    "damaged.parquet": (b"PAR1", LOWEST_WATERMARK_LIMIT),
    "damaged.jsonl.gz": (gzip.compress(LINES)[:20], LOWEST_WATERMARK_LIMIT),
    "xlsx": (b"PK", LOWEST_WATERMARK_LIMIT),
}


@pytest.mark.long
@pytest.mark.parametrize("kind", FILES)
def test_a_file_starts_at_its_first_valid_time_or_stops_the_watermark(load, inbox, kind):
    data, expected = FILES[kind]
    (inbox / "a.csv").write_text(csv(50))
    (inbox / f"b.{kind}").write_bytes(data)
    (inbox / "c.csv").write_text(csv(90))
    assert load(each=lambda got: got.rows).limits[0].time_us == expected
