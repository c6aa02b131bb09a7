"""Types and marks for the fields of a connector's configuration."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from typing import Annotated, Any
from zoneinfo import ZoneInfo

from pydantic import AfterValidator, BaseModel, GetJsonSchemaHandler, SecretStr
from pydantic_core import CoreSchema

from conveyor_registry.model.problem import Path
from conveyor_registry.model.units import ByteCount, Count, DurationMs, Flag

__all__ = [
    "MARKS_KEY",
    "ByteCount",
    "Count",
    "DurationMs",
    "Flag",
    "Mark",
    "Secret",
    "TimeZone",
    "listed",
    "marked",
]

MARKS_KEY = "x-marks"
"""The JSON Schema key that lists the marks of a field."""


class Mark(enum.Enum):
    """An annotation for a field, as in `path: Annotated[str, Mark.PATH, Mark.ORIGIN]`.

    A mark must annotate the whole field: `Annotated[str | None, Mark.PATH]`.

    Attributes:
        ADVANCED: Few users need the field. The reference lists it separately.
        ADDRESS: The value is a network address or a URL.
        ORIGIN: The value identifies a source's input, such as a topic or a table. If it changes,
            the stored positions no longer apply, and the stage waits for `conveyor seek`.
        PATH: The value is a path or an object store URL. A local path ties the stage to its host.
    """

    ADVANCED = "advanced"
    ADDRESS = "address"
    ORIGIN = "origin"
    PATH = "path"

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        """List the mark in the field's schema."""
        known = handler(schema)
        return {**known, MARKS_KEY: [*known.get(MARKS_KEY, ()), self.value]}


Secret = SecretStr
"""A password, token or key. A manifest must give it as `${env:NAME}` or `${file:NAME}`."""


def _check_zone(name: str) -> str:
    try:
        ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError(f"unknown time zone {name!r}; write it like Europe/Berlin") from None
    return name


TimeZone = Annotated[str, AfterValidator(_check_zone)]
"""The name of a time zone, such as `Europe/Berlin`."""


def listed(value: Any) -> Any:
    """Read a single string as a list of one, for a pydantic `BeforeValidator`."""
    return [value] if isinstance(value, str) else value


def marked(config: object, mark: Mark, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield the path and value of each field with a mark, at any depth. Omit unset values."""
    if isinstance(config, BaseModel):
        for name, field in type(config).model_fields.items():
            value, place = getattr(config, name), (*path, field.alias or name)
            if mark not in field.metadata:
                yield from marked(value, mark, place)
            elif value is not None:
                yield place, value
    elif isinstance(config, Mapping):
        for key, value in config.items():
            yield from marked(value, mark, (*path, key))
    elif isinstance(config, list | tuple):
        for index, value in enumerate(config):
            yield from marked(value, mark, (*path, index))
