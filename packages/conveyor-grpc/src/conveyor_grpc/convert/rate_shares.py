"""Converts the shares of rate limits to and from their messages."""

from __future__ import annotations

from conveyor_grpc.wire import rate_limits_pb2 as wire
from conveyor_registry.model.rate_shares import SLOTS, Grant, Usage

_MASK_BYTES = SLOTS // 8
_DEMAND_MAX = 1e12
_PAUSE_MAX_MS = 3_600_000


def usage_message(usage: Usage) -> wire.ShareUsage:
    """Convert a usage to its message."""
    return wire.ShareUsage(**{**usage._asdict(), "slots": _packed(usage.slots)})


def usage_of(message: wire.ShareUsage) -> Usage:
    """Convert a message to a usage, with each value within its range."""
    return Usage(
        message.limit,
        _unpacked(message.slots),
        min(message.demand, _DEMAND_MAX) if message.demand > 0 else 0.0,
        message.is_saturated,
        min(message.pause_ms, _PAUSE_MAX_MS),
    )


def grant_message(grant: Grant) -> wire.ShareGrant:
    """Convert a grant to its message."""
    return wire.ShareGrant(**{**grant._asdict(), "slots": _packed(grant.slots)})


def grant_of(message: wire.ShareGrant) -> Grant:
    """Convert a message to a grant."""
    return Grant(message.limit, _unpacked(message.slots), message.per_second, message.pause_ms)


def _packed(slots: int) -> bytes:
    return slots.to_bytes(_MASK_BYTES, "little")


def _unpacked(data: bytes) -> int:
    return int.from_bytes(data[:_MASK_BYTES], "little")
