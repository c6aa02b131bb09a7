"""Convert dead letters and their groups into plain data."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_operations.table_records import row_count
from conveyor_sdk.wire import record_pb2

_CONTROLS = re.compile(r"[^\x09\x0a\x0d\x20-\x7e\xa0-\ud7ff\uf900-\U000effff]")
"""Control and private-use characters, which mark a payload as binary."""


def groups(given: Mapping[str, wire.ListGroupsResponse]) -> list[dict[str, Any]]:
    """Merge the groups of all sidecars by fingerprint, largest group first."""
    together: dict[str, list[tuple[int, str, wire.LetterGroup]]] = {}
    for sidecar, response in sorted(given.items()):
        for group in response.groups:
            last_ms = group.last_at.ToMilliseconds()
            together.setdefault(group.group, []).append((last_ms, sidecar, group))
    merged = []
    for name, parts in together.items():
        last_ms, sidecar, latest = max(parts, key=lambda part: part[0])
        first = min((part for *_, part in parts), key=lambda part: part.first_at.ToMilliseconds())
        merged.append(
            {
                "group": name,
                "stage": latest.stage,
                "cause": latest.kind,
                "letters": sum(part.letters for *_, part in parts),
                "sent": sum(part.sent for *_, part in parts),
                "first_at": first.first_at.ToJsonString(),
                "last_at": latest.last_at.ToJsonString(),
                "last_ms": last_ms,
                "latest": f"{latest.last_number}@{sidecar}",
                "reason": latest.reason,
                "sidecars": [sidecar for _, sidecar, _ in parts],
            }
        )
    return sorted(merged, key=lambda one: (-one["letters"], one["group"]))


def letter(name: str, found: wire.Letter) -> dict[str, Any]:
    """Return a dead letter as plain data, with its payload in base64 and, if possible, as text."""
    data: dict[str, Any] = {
        "letter": name,
        "pipeline": found.pipeline,
        "stage": found.stage,
        "group": found.group,
        "cause": found.kind,
        "reason": found.reason,
        "attempts": found.attempts,
        "at": found.at.ToJsonString(),
        "service": found.service,
        "origin": {
            "stage": found.source_stage,
            "partition": found.partition,
            "ordinal": found.ordinal,
        },
        "lineage": found.lineage,
        "replay": found.replay,
        "detail": found.detail,
        "record": None,
        "digest": digest(found),
        "edit": None,
    }
    if found.HasField("edit"):
        data["edit"] = {"by": found.edit.by, "at": found.edit.at.ToJsonString()}
    if found.record:
        record = record_pb2.Record.FromString(found.record)
        data["record"] = {
            **record_data(record),
            "payload_bytes": len(record.payload),
            "payload_text": text_of(record.payload),
            "payload_base64": base64.b64encode(record.payload).decode(),
        }
        if record.HasField("table"):
            data["record"]["rows"] = row_count(record)
    else:
        data["size"], data["sha256"] = found.size, found.sha256
    return data


def digest(found: wire.Letter) -> str:
    """Return the SHA-256 of a dead letter's record, which identifies its version."""
    return sha256(found.record).hexdigest()


def record_data(record: record_pb2.Record) -> dict[str, Any]:
    """Return a record's key, type, event time and headers as plain data."""
    event_time = None
    if record.HasField("event_time"):
        moment = record.event_time
        try:
            event_time = moment.ToJsonString()
        except ValueError:  # The timestamp is outside the range of dates.
            event_time = f"{moment.seconds} s and {moment.nanos} ns after 1970"
    return {
        "key": "" if record.table.key_column else text_or_hex(record.key),  # Each row has its own.
        "type": record.type,
        "event_time": event_time,
        "headers": dict(sorted(record.headers.items())),
    }


def text_of(data: bytes) -> str | None:
    """Decode bytes as text, or return None if they are binary. Invisible characters may remain."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROLS.search(text) else text


def text_or_hex(data: bytes) -> str:
    """Decode bytes as text, or return them in hexadecimal if they are binary."""
    text = text_of(data)
    return data.hex() if text is None else text
