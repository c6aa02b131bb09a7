"""Discovers a tap's streams and selects them. Many taps emit nothing without a selection."""

from __future__ import annotations

from contextlib import aclosing
from decimal import Decimal
from typing import Any

import msgspec

from conveyor_connectors.policy import Policy
from conveyor_connectors.singer.process import RETRY_S, tap_lines
from conveyor_connectors.singer.settings import SourceSettings
from conveyor_sdk import Busy

CATALOG_BYTES_MAX = 128 << 20
_decode = msgspec.json.Decoder(float_hook=Decimal).decode
_encode = msgspec.json.Encoder(decimal_format="number").encode


async def discover(config: SourceSettings, policy: Policy) -> tuple[bytes, list[str]]:
    """Return the catalog to run the tap with, and the IDs of the selected streams.

    Raises:
        Busy: The tap fails, or lacks a stream that the config names.
    """
    output = bytearray()
    try:
        async with aclosing(tap_lines(config, policy, {}, "--discover")) as lines:
            async for line in lines:
                output += line
                if len(output) > CATALOG_BYTES_MAX:
                    raise ValueError(f"it exceeds {CATALOG_BYTES_MAX >> 20} MiB")
        catalog = _decode(output)
        streams = {one.get("tap_stream_id") or one["stream"]: one for one in catalog["streams"]}
        selected = list(config.streams or streams)
        for name, stream in streams.items():
            _mark(stream, config.replication_keys.get(name), is_selected=name in selected)
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise Busy(
            f"{config.tap} --discover did not print a valid catalog: {error}. If the tap has no "
            "discovery mode, set `discovery: none`",
            after=RETRY_S,
        ) from None
    if not streams:
        raise Busy(f"{config.tap} found no streams; check `settings`", after=RETRY_S)
    if unknown := {*selected, *config.replication_keys} - streams.keys():
        raise Busy(
            f"{config.tap} has no stream {min(unknown)!r}; choose from {', '.join(streams):.600}",
            after=RETRY_S,
        )
    return _encode(catalog), selected


def _mark(stream: dict[str, Any], replication_key: str | None, *, is_selected: bool) -> None:
    """Write the selection to each of the places where generations of taps expect it."""
    entries = stream["metadata"] = stream.get("metadata") or []
    if all(entry["breadcrumb"] for entry in entries):
        entries.append({"breadcrumb": [], "metadata": {}})
    stream["selected"] = stream.setdefault("schema", {})["selected"] = is_selected
    for entry in entries:
        metadata = entry["metadata"]
        if entry["breadcrumb"]:
            is_supported = metadata.get("inclusion") != "unsupported"
            metadata.setdefault(
                "selected", is_supported and metadata.get("selected-by-default", True)
            )
            continue
        metadata["selected"] = is_selected
        if replication_key is not None:
            metadata["replication-key"] = stream["replication_key"] = replication_key
            metadata["replication-method"] = stream["replication_method"] = "INCREMENTAL"
        elif "is-view" in metadata:  # Database taps have no default method.
            metadata.setdefault("replication-method", "FULL_TABLE")
