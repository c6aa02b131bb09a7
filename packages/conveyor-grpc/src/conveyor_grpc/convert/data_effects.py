"""What an operation does to the data of stages, as messages."""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_registry.core.data_effects import DataEffect


def effect_messages(effects: Iterable[DataEffect]) -> list[wire.DataEffect]:
    """Return the messages for effects."""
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
