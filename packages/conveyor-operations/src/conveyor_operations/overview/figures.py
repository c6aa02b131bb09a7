"""Format numbers, times and states for display."""

from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.wire import registry_pb2
from conveyor_sdk.wire.info_pb2 import Kind

Data = dict[str, Any]
"""Plain data that can be serialized as JSON."""


def age(seconds: float | None) -> str:
    """Format a duration in the most useful unit: `3s`, `12m`, `5h` or `2d`."""
    if seconds is None:
        return "-"
    seconds = max(0.0, seconds)
    for unit, length in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= 2 * length:
            return f"{int(seconds // length)}{unit}"
    return f"{int(seconds)}s"


def typed_name(pipeline: str) -> str:
    """Return the shortest form of a pipeline's ID that commands accept."""
    return pipeline.removeprefix("default/")


def dead_letters_command(pipeline: str) -> str:
    """Return the command that lists the dead letters of the pipeline with this ID."""
    return f"conveyor dlq ls {typed_name(pipeline)}"


def counted(number: int | str, singular: str, plural: str = "") -> str:
    """Return a number, which may already be formatted, and the words that agree with it."""
    return f"{number} {singular if str(number) == '1' else plural or singular + 's'}"


def stored_dead_letters(number: int) -> str:
    """Say how many dead letters a pipeline has."""
    return f"{counted(count(number), 'dead letter is', 'dead letters are')} stored"


def count(number: float) -> str:
    """Format a number with thousands separators."""
    if 0 < number < 0.1:  # Never round a nonzero rate to zero.
        return f"{max(number, 0.01):.2f}"
    return f"{number:,.0f}" if number >= 10 or number == int(number) else f"{number:.1f}"


def seconds_of(moment: Timestamp) -> float | None:
    """Return a timestamp as Unix seconds, or None if the field is unset."""
    return moment.seconds + moment.nanos / 1e9 if moment.seconds or moment.nanos else None


def age_of(moment: Timestamp, now: float) -> str:
    """Format the time that has passed since a timestamp."""
    seconds = seconds_of(moment)
    return age(None if seconds is None else now - seconds)


def iso_of(moment: Timestamp) -> str | None:
    """Return a timestamp in RFC 3339 format, or None if the field is unset."""
    return None if seconds_of(moment) is None else moment.ToJsonString()


def health_word(health: registry_pb2.ServiceHealth.ValueType) -> str:
    """Return `Healthy`, `Degraded`, `Unhealthy` or `Unknown`."""
    name = registry_pb2.ServiceHealth.Name(health).removeprefix("SERVICE_HEALTH_")
    return "Unknown" if name == "UNSPECIFIED" else name.capitalize()


def kind_word(kind: Kind.ValueType) -> str:
    """Return `Source`, `Transform`, `Sink` or `Lookup`."""
    return Kind.Name(kind).removeprefix("KIND_").capitalize()
