"""The tables of `conveyor scan`, and how their rows are read from the running cluster.

The routers list the sidecars, and each sidecar is queried directly, so the rows are current. A scan
either covers all sidecars or fails and names the unavailable one; see
`conveyor_control.scan.merged_scan`.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa

from conveyor_cli.display.assignment_views import positions
from conveyor_cli.errors import shown
from conveyor_control.core.scan_filter import parse_filter, pinned_texts
from conveyor_control.errors import ScanError
from conveyor_control.scan.merged_scan import Open
from conveyor_control.scan.row_selection import RowSelection
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import AccountsClient, DeadLettersClient, RouterAdminClient
from conveyor_grpc.errors import ControlError, UnreachableError
from conveyor_grpc.wire.accounts_pb2 import ReadAccountsResponse
from conveyor_grpc.wire.dead_letters_pb2 import Letter, LetterSelection
from conveyor_grpc.wire.sidecar_pb2 import Sidecar
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.pipelines.positions import position_text
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.frame_pb2 import WatermarkStatus

Row = dict[str, Any]

_MOMENT = pa.timestamp("ms", "UTC")


class Wanted(NamedTuple):
    """The columns, condition and row limit of a scan."""

    columns: Sequence[str] | None = None
    where: str | None = None
    limit: int | None = None

    def of(self, schema: pa.Schema) -> RowSelection:
        """Return the row selection for a table. Raise `FilterError` if it does not fit the
        schema.
        """
        return RowSelection(schema, self.columns, self.where, self.limit)

    @property
    def pinned(self) -> Mapping[str, str]:
        """The columns that the condition restricts to a single string."""
        return {} if self.where is None else pinned_texts(parse_filter(self.where))


Rows = AsyncGenerator[list[Row]]


class ScanTable(NamedTuple):
    """A table: its schema, the columns shown by default, and the source of its rows."""

    help: str
    schema: pa.Schema
    brief: Sequence[str]
    of_routers: Callable[[RouterAdminClient], Awaitable[list[Row]]] | None = None
    of_sidecar: Callable[[LeaderChannel, ReadAccountsResponse, Wanted, float], Rows] | None = None

    async def sources(
        self, client: RouterAdminClient, wanted: Wanted, timeout_s: float
    ) -> Mapping[str, Open]:
        """Return a function that opens the row stream of each source, by the source's name."""
        if self.of_routers is not None:
            rows = await self.of_routers(client)
            return {"the routers": partial(_open_rows, self.schema, rows, wanted)}
        sidecars = [resource.sidecar for resource in (await client.list("Sidecar")).resources]
        return {
            one.sidecar_id: partial(_open_sidecar, self, one, wanted, timeout_s) for one in sidecars
        }


class PickedRows:
    """A `BatchStream` of the selected rows from one source."""

    assignment_version: int | None = None

    def __init__(self, schema: pa.Schema, rows: Rows, wanted: Wanted) -> None:
        self._table = schema
        self._rows = rows
        self._selection = wanted.of(schema)
        self.schema = self._selection.schema

    async def __aiter__(self) -> AsyncIterator[pa.RecordBatch]:
        async for rows in self._rows:
            yield self._selection.pick(pa.RecordBatch.from_pylist(rows, self._table))
            if self._selection.full:
                return

    async def aclose(self) -> None:
        """Stop reading."""
        await self._rows.aclose()


async def _open_rows(
    schema: pa.Schema, rows: list[Row], wanted: Wanted, _version: int | None
) -> PickedRows:
    async def once() -> Rows:
        yield rows

    return PickedRows(schema, once(), wanted)


async def _open_sidecar(
    table: ScanTable, sidecar: Sidecar, wanted: Wanted, timeout_s: float, _version: int | None
) -> PickedRows:
    """Connect to a sidecar and verify its identity. Its rows are then read on demand."""
    rows = _sidecar_rows(table, sidecar, wanted, timeout_s)
    await anext(rows)  # Wait until the sidecar has responded.
    return PickedRows(table.schema, rows, wanted)


async def _sidecar_rows(
    table: ScanTable, sidecar: Sidecar, wanted: Wanted, timeout_s: float
) -> Rows:
    """Yield an empty batch as soon as the sidecar responds, and then its rows."""
    name, endpoint = shown(sidecar.sidecar_id), shown(sidecar.endpoint)
    try:
        async with sidecar_channel(sidecar.endpoint) as channel:
            accounts = await AccountsClient(channel, timeout_s=timeout_s).read()
            if accounts.sidecar_id != sidecar.sidecar_id:
                successor = shown(accounts.sidecar_id)
                raise ScanError(f"sidecar {name} has been replaced by {successor} at {endpoint}")
            yield []
            assert table.of_sidecar is not None
            async for rows in table.of_sidecar(channel, accounts, wanted, timeout_s):
                yield rows
    except UnreachableError as error:
        raise ScanError(f"cannot connect to sidecar {name} at {endpoint}") from error
    except ControlError as error:
        raise ScanError(f"sidecar {name} at {endpoint}: {error.message}") from error


# ---------------------------------------------------------------------- dead letters


async def _dead_letters(
    channel: LeaderChannel, accounts: ReadAccountsResponse, wanted: Wanted, timeout_s: float
) -> Rows:
    """Read dead letters page by page, pushing down the pipeline and stage conditions."""
    client, pinned = DeadLettersClient(channel, timeout_s=timeout_s), wanted.pinned
    at_most = wanted.limit or 0 if wanted.where is None else 0
    for held in accounts.dead_letters:
        if pinned.get("pipeline", held.pipeline) != held.pipeline:
            continue
        selection = LetterSelection(pipeline=held.pipeline, stage=pinned.get("stage", ""))
        next_number: int | None = 0
        while next_number is not None:
            page = await client.read(selection, from_number=next_number, letters_max=at_most)
            yield [_letter(accounts.sidecar_id, letter) for letter in page.letters]
            next_number = page.next_number if page.HasField("next_number") else None


def _letter(sidecar: str, letter: Letter) -> Row:
    record = record_pb2.Record.FromString(letter.record) if letter.record else None
    return {
        "letter": f"{letter.number}@{sidecar}",
        "sidecar": sidecar,
        "pipeline": letter.pipeline,
        "stage": letter.stage,
        "cause": letter.kind,
        "reason": letter.reason,
        "detail": letter.detail,
        "group": letter.group,
        "attempts": letter.attempts,
        "at": letter.at.ToMilliseconds(),
        "service": letter.service,
        "source": letter.source_stage,
        "partition": letter.partition,
        "ordinal": letter.ordinal,
        "lineage": letter.lineage,
        "replay": letter.replay or None,
        "size": letter.size,
        "key": record and record.key,
        "type": record and record.type,
        "event_time": record.event_time.ToMilliseconds()
        if record and record.HasField("event_time")
        else None,
        "headers": record and json.dumps(dict(sorted(record.headers.items())), ensure_ascii=False),
        "payload": record and record.payload,
    }


# ---------------------------------------------------------------------- ledgers and watermarks


async def _ledgers(
    _channel: LeaderChannel, accounts: ReadAccountsResponse, _wanted: Wanted, _timeout_s: float
) -> Rows:
    names = [name for name in LEDGERS.names if name not in {"sidecar", "boot", "problem"}]
    yield [
        {
            "sidecar": accounts.sidecar_id,
            "boot": accounts.boot_id,
            **{name: getattr(account, name) for name in names},
            "problem": account.problem or None,
        }
        for account in accounts.edges
    ]


async def _watermarks(
    _channel: LeaderChannel, accounts: ReadAccountsResponse, _wanted: Wanted, _timeout_s: float
) -> Rows:
    yield [
        {
            "pipeline": stage.pipeline,
            "stage": stage.stage,
            "sidecar": accounts.sidecar_id,
            "event_time": stage.watermark.event_time.ToMilliseconds()
            if stage.watermark.HasField("event_time")
            else None,
            "status": _status(stage.watermark.status),
            "holder": stage.watermark.holder or None,
            "quiet_ms": stage.watermark.quiet_ms,
        }
        for stage in accounts.stages
        if stage.HasField("watermark")
    ]


def _status(status: WatermarkStatus.ValueType) -> str:
    return WatermarkStatus.Name(status).removeprefix("WATERMARK_STATUS_").lower()


# ---------------------------------------------------------------------- positions


async def _positions(client: RouterAdminClient) -> list[Row]:
    return [
        {
            "pipeline": one.pipeline,
            "stage": one.stage,
            "partition": one.partition,
            "ordinal": one.ordinal,
            "position": position_text(one) or None,
            "term": one.term,
            "finished": one.finished,
            "committed_at": one.committed_at.ToMilliseconds()
            if one.HasField("committed_at")
            else None,
        }
        for one in await positions(client, "", "")
    ]


# table definitions


def _schema(**types: pa.DataType) -> pa.Schema:
    return pa.schema(list(types.items()))


_TEXT, _COUNT = pa.string(), pa.uint64()

LEDGERS = _schema(
    pipeline=_TEXT,
    edge=_TEXT,
    sidecar=_TEXT,
    boot=_TEXT,
    sent=_COUNT,
    confirmed=_COUNT,
    returned=_COUNT,
    given_up=_COUNT,
    unproven=_COUNT,
    missing=_COUNT,
    surplus=_COUNT,
    disagreements=_COUNT,
    problem=_TEXT,
    lanes=_COUNT,
    lanes_open=_COUNT,
    lanes_starved=_COUNT,
    unconfirmed_ms=_COUNT,
)

SCAN_TABLES: dict[str, ScanTable] = {
    "dead_letters": ScanTable(
        "records that a stage could not process, with the reason",
        _schema(
            letter=_TEXT,
            sidecar=_TEXT,
            pipeline=_TEXT,
            stage=_TEXT,
            cause=_TEXT,
            reason=_TEXT,
            detail=_TEXT,
            group=_TEXT,
            attempts=pa.uint32(),
            at=_MOMENT,
            service=_TEXT,
            source=_TEXT,
            partition=_TEXT,
            ordinal=_COUNT,
            lineage=_TEXT,
            replay=_TEXT,
            size=_COUNT,
            key=pa.binary(),
            type=_TEXT,
            event_time=_MOMENT,
            headers=_TEXT,
            payload=pa.binary(),
        ),
        ("letter", "pipeline", "stage", "cause", "attempts", "at", "key", "reason"),
        of_sidecar=_dead_letters,
    ),
    "ledgers": ScanTable(
        "how many records each sidecar has sent on each edge, and their outcomes",
        LEDGERS,
        ("pipeline", "edge", "sidecar", "sent", "confirmed", "returned", "missing", "problem"),
        of_sidecar=_ledgers,
    ),
    "positions": ScanTable(
        "the committed position of each source partition",
        _schema(
            pipeline=_TEXT,
            stage=_TEXT,
            partition=_TEXT,
            ordinal=_COUNT,
            position=_TEXT,
            term=_COUNT,
            finished=pa.bool_(),
            committed_at=_MOMENT,
        ),
        ("pipeline", "stage", "partition", "position", "finished", "committed_at"),
        of_routers=_positions,
    ),
    "watermarks": ScanTable(
        "each stage's progress in event time, and the partition that holds it back",
        _schema(
            pipeline=_TEXT,
            stage=_TEXT,
            sidecar=_TEXT,
            event_time=_MOMENT,
            status=_TEXT,
            holder=_TEXT,
            quiet_ms=_COUNT,
        ),
        ("pipeline", "stage", "sidecar", "event_time", "status", "holder"),
        of_sidecar=_watermarks,
    ),
}
