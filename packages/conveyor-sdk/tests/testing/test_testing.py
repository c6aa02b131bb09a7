"""`run_pipeline`, on which users' own tests depend."""

from __future__ import annotations

import pytest

from conveyor_sdk import Busy, Record, Reject, Retry, SdkError, sink, source, transform
from conveyor_sdk.testing import run_pipeline, run_pipeline_async, source_of


def test_a_chain_runs_to_its_end():
    """Every record read is filtered, written or dead-lettered, and the position advances."""
    kept = []

    @transform
    def priced(order: dict):
        if order["quantity"] == 0:
            return None
        if order["quantity"] < 0:
            raise Reject("no such quantity")
        return {**order, "total": order["quantity"] * 2}

    @sink
    def save(orders: list[dict]):
        kept.extend(orders)

    run = run_pipeline(source_of([{"quantity": n} for n in (0, 1, -1, 2)]), priced, save)
    assert run.written == kept == [{"quantity": n, "total": 2 * n} for n in (1, 2)]
    assert (run.records_read, run.filtered, run.positions) == (4, 1, {"0": 4})
    (letter,) = run.dead_letters
    assert (letter.stage, letter.payload) == ("priced", b'{"quantity":-1}')
    assert (letter.reason, letter.attempts) == ("no such quantity", 1)


def test_failures_are_tried_again_and_then_given_up():
    """Retry counts as an attempt, Busy does not."""
    tries = {"retry": 0, "busy": 0, "twice": 0}

    @transform
    def fragile(name: str, ctx):
        tries[name] += 1
        if name == "busy" and tries[name] <= 10:
            raise Busy
        if name == "retry" or (name == "twice" and ctx.attempt < 2):
            raise Retry("again")
        return name

    run = run_pipeline(source_of(tries), fragile, attempts=3)
    assert sorted(run.written) == [b"busy", b"twice"]
    assert [letter.reason for letter in run.dead_letters] == ["again"]
    assert tries["retry"] == 3


def test_duplicates_prove_idempotency():
    """A sink that is keyed by record ID keeps one copy of each duplicated record."""
    by_lineage, appended = {}, []

    @sink(idempotent=True)
    def keyed(values: list, ctx):
        by_lineage.update(zip(ctx.lineages, values, strict=True))
        appended.extend(values)

    run_pipeline(source_of(range(5)), keyed, duplicate=True)
    assert sorted(by_lineage.values()) == list(range(5))
    assert len(appended) == 10


def test_unbounded_and_partitioned_sources():
    """An unbounded source needs `records=`, and `resume=` takes the source's own positions."""

    @source(partitions=["a", "b"])
    async def endless(partition, resume):
        number = resume or 0
        while True:
            number += 1
            yield f"{partition}{number}", number

    with pytest.raises(SdkError, match="pass records="):
        run_pipeline(endless)
    run = run_pipeline(endless, records=3, resume={"a": 7})
    assert run.written == [b"a8", b"a9", b"a10"]
    assert run.positions == {"a": 10}


def test_a_source_that_fails_is_reported():
    """A source failure ends the run after the earlier records are written."""

    @source(bounded=True)
    async def broken(resume):
        yield 1, 1
        raise OSError("unplugged")

    run = run_pipeline(broken)
    assert run.written == [1]
    assert run.source_failures == {"0": "OSError: unplugged"}


@pytest.mark.asyncio
async def test_tombstones_and_async_tests():
    """The result lists oversized records."""
    run = await run_pipeline_async(source_of([b"a", bytes(5 * 2**20), b"b"]))
    assert run.written == [b"a", b"b"]
    assert [o.offset for o in run.oversize] == [1]
    assert run.positions == {"0": 3}


def test_a_value_that_cannot_be_sent_is_a_dead_letter_of_its_source():
    """An unencodable source value is dead-lettered, and the other records continue."""
    run = run_pipeline(source_of([1, {"t": float("inf")}, 2]))
    assert run.written == [1, 2]
    (letter,) = run.dead_letters
    assert (letter.stage, letter.reason) == ("values", "t: inf is not a JSON value")
    assert letter.detail == "{'t': inf}"
    assert (run.oversize, run.positions) == ([], {"0": 3})


@pytest.mark.parametrize("attempts", [1, 2, 5])
def test_what_a_batch_raises_takes_nobody_but_its_cause(attempts):
    """The records of a failed batch are retried singly, so only the cause is dead-lettered."""

    @transform(name="keyed")
    def keyed(batch: list[int]) -> list[Record[int]]:
        return [Record(value, key=value if value == 7 else str(value)) for value in batch]

    @sink(name="stored")
    def stored(batch: list[int]) -> None:
        if 3 in batch:
            raise KeyError("three")

    run = run_pipeline(source_of(range(10)), keyed, stored, attempts=attempts)
    assert sorted(run.written) == [0, 1, 2, 4, 5, 6, 8, 9]
    assert sorted((letter.stage, letter.payload) for letter in run.dead_letters) == [
        ("keyed", b"7"),
        ("stored", b"3"),
    ]


def test_a_sink_ends_a_pipeline():
    """A stage after a sink is rejected."""
    keep = sink(name="keep")(lambda value: None)
    with pytest.raises(SdkError, match="must be the last stage"):
        run_pipeline(source_of([1]), keep, keep)
