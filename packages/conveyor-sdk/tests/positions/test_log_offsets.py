"""What a source's stream tells the sidecar about the identity and the gaps of a log."""

import asyncio
import copy

import pytest

from conveyor_sdk import source
from conveyor_sdk._runtime.sources.partition_stream import Credit, PartitionStream
from conveyor_sdk.context import context_of
from conveyor_sdk.positions.log_offsets import Log, Progress
from conveyor_sdk.wire import record_pb2, source_pb2


async def sent(generator, resume=b"", credit_per_grant=1_000):
    """Return the messages of a partition: lists of offsets, and (identity, next offset) pairs."""
    declared = source(name="log", bounded=True, stable_offsets=True)(generator)
    messages, credit = [], Credit()

    def grant():
        limit = sum(len(one) for one in messages if isinstance(one, list)) + credit_per_grant
        credit.grant(record_pb2.Credit(records_limit=limit, bytes_limit=2**60))

    async def write(data):
        response = source_pb2.ReadResponse.FromString(data)
        assert not response.HasField("failure"), response
        if response.HasField("progress"):
            messages.append((response.progress.log_identity, response.progress.next_offset))
        elif response.HasField("batch"):
            messages.append(list(response.batch.offsets))
        grant()

    grant()
    stream = PartitionStream(declared, "0", resume, credit, write)
    await asyncio.wait_for(stream.run(context_of(record_pb2.Call())), 30)
    return messages


@pytest.mark.asyncio
async def test_an_identity_is_sent_before_the_first_batch_that_ends_in_its_log():
    async def records(resume):
        for offset, identity in enumerate([b"a", b"a", b"a", b"a", b"b", b"b"]):
            yield b"x", Log(identity).offset(offset)

    assert await sent(records, credit_per_grant=2) == [(b"a", 0), [0, 1], [2, 3], (b"b", 0), [4, 5]]


@pytest.mark.asyncio
async def test_a_gap_is_sent_after_the_records_before_it():
    async def records(resume):
        log = Log(b"a")
        for offset in range(3):
            yield b"x", log.offset(offset)
        log.report_gap(3, Progress(4, b"a"))
        log.report_gap(4, Progress(9, b"b"))

    assert await sent(records, credit_per_grant=2) == [(b"a", 0), [0, 1], [2], (b"b", 9)]


@pytest.mark.asyncio
async def test_a_gap_does_not_pass_records_that_the_generator_still_holds():
    async def records(resume):
        log = Log(b"a")
        yield b"x", log.offset(0)
        log.report_gap(2, Progress(5, b"a"))
        yield b"x", log.offset(1)

    messages = await sent(records, credit_per_grant=1)
    assert messages == [(b"a", 0), [0], [1]]


@pytest.mark.asyncio
@pytest.mark.parametrize("end", [7, 8])
async def test_resume_has_the_stored_identity_and_reports_a_gap(end):
    async def records(resume):
        assert (resume, resume.log.identity) == (7, b"a")
        assert type(copy.deepcopy(resume)) is int
        resume.log.report_gap(7, Progress(end, b"b"))
        return
        yield

    assert await sent(records, (7).to_bytes(8, "big") + b"#log:a") == [(b"b", end)]
