"""The checks of sources. Each uses new streams, and compares them with the first reading."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from conveyor_sdk.wire.source_pb2 import Ended, ReadRequest, RevokePartition
from conveyor_sidecar.service_check.source_reader import START, SourceReader
from conveyor_sidecar.service_check.target import Target
from conveyor_sidecar.service_check.verdicts import Check, Skipped, Tolerated, Violation, skip

_PARTITIONS_MAX = 4
_RECORDS = 5
_MORE_RECORDS_S = 5
"""How long to wait for records that the input may not have."""
_FINISH_RECORDS_MAX = 100_000
_ACKNOWLEDGE = "connect the source to a test input, and pass --acknowledge"
_CREDIT_REMEDY = (
    "start a batch only while the records and bytes sent are below both limits; the limits are "
    "totals since the start of the stream, so do not add grants up"
)


class SourceChecks:
    """Yields the checks of one source. Run each before taking the next."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._description = target.description
        self._partition = ""
        self._records: list[tuple[int, bytes]] = []
        self._position = START
        self._replays = False
        self._briefly_s = min(target.options.timeout_s, _MORE_RECORDS_S)

    def __iter__(self) -> Iterator[tuple[str, Check]]:
        described = self._description
        checks: dict[str, Check] = {
            "read": self._read,
            "replay": self._replay,
            "credit": self._credit,
            "resume": self._resume,
            "revoke": self._revoke,
            **({"finish": self._finish} if described.bounded else {}),
            "acknowledge": self._acknowledge,
        }
        for name, check in checks.items():
            if described.push:
                yield name, skip("the source pushes its records, so a sidecar does not read it")
            elif described.no_partitions and not described.partitions:
                yield name, skip("the source has no partitions", "give it some input")
            elif described.hears_early and not self._target.options.acknowledge:
                yield name, skip("the source would take messages from a queue", _ACKNOWLEDGE)
            elif name == "read" or self._records:
                yield name, check
            else:
                yield name, skip("no records were read")

    def _reader(self) -> SourceReader:
        return SourceReader(self._target, self._partition)

    async def _read(self) -> str:
        for partition in self._description.partitions[:_PARTITIONS_MAX] or ["0"]:
            async with SourceReader(self._target, partition) as reader:
                await reader.open()
                await reader.read(1)
                if not reader.records:
                    continue
                await reader.read(len(reader.records) + _RECORDS, self._briefly_s)
            self._partition, self._records = partition, reader.records
            self._position = reader.positions[0]
            return f"valid batches from partition {partition!r}"
        raise Tolerated("the source sent no record", "give it some input, or raise --timeout")

    async def _replay(self) -> str:
        async with self._reader() as reader:
            await reader.open()
            await reader.read(self._position.records + _RECORDS, self._briefly_s)
            await reader.wait_for(1)
        self._replays = _start_alike(reader.records, self._records)
        if self._replays:
            self._records = max(self._records, reader.records, key=len)
            return "a new stream yields the same records"
        detail = "a second reading from the start did not yield the same records"
        if self._description.stable_offsets:
            raise Violation(
                detail, "send the same record at each offset, or do not declare stable_offsets"
            )
        raise Skipped(f"{detail}, which is allowed without stable_offsets")

    async def _credit(self) -> str:
        async with self._reader() as reader:
            await reader.open()
            await _expect_no_batch(reader)
            await reader.read(1)
            for _ in range(len(reader.records)):  # A source that adds these up has credit again.
                await reader.grant(1)
            await _expect_no_batch(reader)
            sent = len(reader.records)
            if self._replays and sent < len(self._records) and not await reader.read(sent + 1):
                raise Violation(
                    "the source did not continue when records_limit was raised",
                    "keep receiving requests while you wait for credit",
                )
        async with self._reader() as reader:
            await reader.open()
            await reader.grant(_FINISH_RECORDS_MAX, size=1)
            has_begun = await reader.wait_for(1)
            await _expect_no_batch(reader)
            if self._replays and not has_begun:
                raise Violation(
                    "the source waits for credit that covers a whole record, which may never come",
                    "send while the totals are below the limits; the last batch may exceed them",
                )
        return "sends only within its credit in records and in bytes"

    async def _resume(self) -> str:
        if not self._replays:
            raise Skipped("the records cannot be compared, because a replay does not repeat them")
        expected = self._records[self._position.records :]
        if not expected:
            raise Skipped("the source sent only one batch", "give it more input")
        async with self._reader() as reader:
            await reader.open(self._position)
            await reader.read(len(expected))
            if _start_alike(reader.records, expected):
                return "continues with the record after the position"
            await reader.read(len(self._records))
        stable = self._description.stable_offsets
        meaning = "the next offset to read" if stable else "the position of the last record read"
        remedy = f"continue at OpenPartition.resume, which is {meaning}"
        if expected[0] in reader.records[1:] and not stable:
            raise Tolerated("records before the position are sent again, as duplicates", remedy)
        raise Violation("records after the position are missing or changed on resuming", remedy)

    async def _revoke(self) -> str:
        async with self._reader() as reader:
            await reader.open()
            await reader.read(1)
            await reader.send(ReadRequest(revoke=RevokePartition(partition=self._partition)))
            if not await reader.wait(lambda: reader.revoked):
                if reader.closed:
                    raise Skipped("the source finished and ended its stream", "give it more input")
                raise Violation(
                    "RevokePartition got no response, so pausing or moving the source would hang",
                    "stop the partition and send Revoked, even without credit or after Finished",
                )
            sent = len(reader.records)
            await reader.grant(sent + 1)
            await reader.watch()
            if self._replays:
                await reader.open()
                await reader.read(sent + 1)
                if not (reader.closed or _start_alike(reader.records[sent:], self._records)):
                    raise Violation(
                        "a revoked partition did not restart when it was opened again",
                        "handle OpenPartition at any time, and start where it says",
                    )
        return "confirms RevokePartition, and stops sending"

    async def _finish(self) -> str:
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._target.options.timeout_s
        async with self._reader() as reader:
            await reader.open()
            await reader.grant(_FINISH_RECORDS_MAX)
            while not reader.finished:
                sent = len(reader.records)
                if sent >= _FINISH_RECORDS_MAX or clock() > deadline:
                    raise Skipped(f"stopped after {sent:,} records", "use a smaller input")
                if not await reader.wait_for(sent + 1):
                    raise Violation(
                        f"the source went silent after {sent:,} records, so it never completes",
                        "send Finished after a partition's last batch, or do not declare bounded",
                    )
            await reader.watch()
        if reader.positions and self._description.stable_offsets:
            async with self._reader() as resumed:
                await resumed.open(reader.positions[-1])
                if not await resumed.read(1):
                    raise Violation(
                        "a partition that is opened at its end does not finish",
                        "send Finished even if no record is left",
                    )
        return f"sends Finished after record {len(reader.records):,}"

    async def _acknowledge(self) -> str:
        if not self._target.options.acknowledge:
            raise Skipped("the source may delete the records that are acknowledged", _ACKNOWLEDGE)
        async with self._reader() as reader:
            await reader.open()
            await reader.read(1)
            if not reader.positions:
                raise Skipped("no record is left", "give the source more input")
            ended = Ended(partition=self._partition, position=reader.positions[0].resume)
            await reader.send(ReadRequest(ended=ended))
            await reader.watch()
        return "accepts Ended"


async def _expect_no_batch(reader: SourceReader) -> None:
    await reader.watch()
    if reader.overdraft:
        raise Violation(f"a batch came without credit: {reader.overdraft}", _CREDIT_REMEDY)


def _start_alike(read: list[tuple[int, bytes]], expected: list[tuple[int, bytes]]) -> bool:
    """Return whether something was read, and the shorter list is a prefix of the other."""
    return bool(read) and read[: len(expected)] == expected[: len(read)]
