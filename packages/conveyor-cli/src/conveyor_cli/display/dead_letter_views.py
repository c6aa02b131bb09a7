"""Render dead letters: groups as a table, and a single dead letter as text."""

import time
from collections.abc import Mapping
from typing import Any

from conveyor_cli.display.lines import PlainTable
from conveyor_cli.display.output import table
from conveyor_cli.errors import shown
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_operations.dead_letters.data import text_of
from conveyor_operations.overview.figures import age, counted
from conveyor_operations.table_records import row_count, rows_of, table_summary
from conveyor_sdk.wire import record_pb2

_HEX_BYTES = 16
_SHOWN_BYTES_MAX = 4_096
_SHOWN_ROWS_MAX = 20


def groups_table(found: list[dict[str, Any]]) -> PlainTable:
    """Render dead-letter groups as a table."""
    columns = ("GROUP", "STAGE", "CAUSE", "LETTERS", "SENT", "LAST", "LATEST", "REASON")
    return table(
        columns,
        [
            (
                one["group"],
                one["stage"],
                one["cause"],
                one["letters"],
                one["sent"] or None,
                age(time.time() - one["last_ms"] / 1_000),
                one["latest"],
                one["reason"],
            )
            for one in found
        ],
    )


def letter_text(data: Mapping[str, Any], found: wire.Letter, *, original: bool = False) -> str:
    """Render one dead letter as text."""
    origin, record = data["origin"], data["record"]
    lines = [
        f"letter     {data['letter']}, {data['at']}, group {data['group']}",
        f"stage      {data['stage']} of {data['pipeline']}, service {data['service'] or '-'}",
        f"reason     {data['cause']} after {counted(data['attempts'], 'attempt')}: "
        f"{data['reason']}",
        f"origin     {origin['stage']}/{origin['partition']} #{origin['ordinal']}",
        f"record ID  {data['lineage'] or '-'}",
    ]
    if data["replay"]:
        lines.append(f"sent       by {data['replay']}, and not known to be acknowledged")
    if (edit := data["edit"]) and edit["by"]:
        version = "this is the original" if original else "--original shows the original"
        lines.append(f"edited     by {edit['by']}, {edit['at']}; {version}")
    if record is None and edit:
        lines.append("record     the stored edit is corrupt; run `conveyor dlq edit --revert`")
    elif record is None and not data["size"]:
        lines.append(
            "record     not stored, so it cannot be redriven; push a corrected record, or fix the "
            "source and seek"
        )
    elif record is None:
        lines.append(f"record     not stored: {data['size']} bytes, sha256 {data['sha256'] or '-'}")
    else:
        lines += [
            f"key        {record['key'] or '-'}",
            f"type       {record['type'] or '-'}",
            f"event time {record['event_time'] or '-'}",
            *[f"header     {name}: {value}" for name, value in record["headers"].items()],
            *_content_lines(record_pb2.Record.FromString(found.record)),
        ]
    if data["detail"]:
        lines += ["detail", *[f"  {line}" for line in data["detail"].splitlines()]]
    return "\n".join(shown(line) for line in lines)


def redriven(total: wire.RedriveProgress) -> str:
    """Summarize the result of a redrive in one line."""
    words = [f"{total.ended} of {total.sent} redriven dead letters were acknowledged and removed"]
    if total.repeated:
        words.append(f"{total.repeated} of them had been sent before, with the same record IDs")
    if total.failed:
        words.append(f"{total.failed} could not be delivered and are kept")
    return "; ".join([*words, *_left(total)])


def would_be_redriven(total: wire.RedriveProgress) -> str:
    """Summarize a dry run. The caller puts the number of dead letters in front."""
    words = ["would be sent"]
    if total.repeated:
        words.append(f"{total.repeated} of them again, with the same record IDs")
    return "; ".join([*words, *_left(total)])


def _left(total: wire.RedriveProgress) -> list[str]:
    """Describe the dead letters that cannot be redriven as they are."""
    words = []
    if total.unfit:
        words.append(
            f"{total.unfit} cannot be redriven: their records were not stored. Their dead letters "
            "are kept; push corrected records, or fix the source and seek"
        )
    if total.stray:
        words.append(f"{total.stray} need --to: their stage is a source or no longer exists")
    return words


def _content_lines(record: record_pb2.Record) -> list[str]:
    if not record.HasField("table"):
        size = counted(len(record.payload), "byte")
        return [f"payload    {size}", *_payload_lines(record.payload)]
    lines = [f"payload    {table_summary(record)}"]
    rows = rows_of(record, _SHOWN_ROWS_MAX)
    if rows is None:
        return [*lines, "  cannot show the rows: pyarrow is not installed, or the table is invalid"]
    lines += [f"  {row.payload.decode()[:_SHOWN_BYTES_MAX]}" for row in rows]
    if len(rows) < row_count(record):
        lines.append("  … truncated; use -o json for the whole payload, an Arrow IPC stream")
    return lines


def _payload_lines(payload: bytes) -> list[str]:
    text, part = text_of(payload), payload[:_SHOWN_BYTES_MAX]
    if text is not None:
        lines = [f"  {line}" for line in text[:_SHOWN_BYTES_MAX].splitlines()]
    else:
        lines = [
            f"  {place:08x}  {part[place : place + _HEX_BYTES].hex(' ')}"
            for place in range(0, len(part), _HEX_BYTES)
        ]
    if len(payload) > _SHOWN_BYTES_MAX:
        lines.append("  … truncated; use -o json for the whole payload")
    return lines
