"""Converts the effects of an operation on stage data to messages."""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_registry.core.data_effects import DataEffect


def effect_messages(effects: Iterable[DataEffect]) -> list[wire.DataEffect]:
    """Convert effects to messages."""
    return [
        wire.DataEffect(
            stage=one.stage,
            kind=one.kind.value,
            message=one.message,
            needs_confirmation=bool(one.remedy),
            other=one.other,
        )
        for one in effects
    ]
