"""Value types of settings: addresses, ports, seconds and identifiers."""

from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from conveyor_registry.model import Endpoint, split_endpoint
from conveyor_registry.model.checkpoint_location import CheckpointLocation
from conveyor_registry.model.units import Count, Ratio

PEERS_MAX = 64
_LABEL_LENGTH_MAX = 253


def _check_listen(text: str) -> str:
    split_endpoint(text)
    return text


def _split_commas(value: Any) -> Any:
    if isinstance(value, str):
        return [part.strip() for part in value.split(",") if part.strip()]
    return value


def lower(value: Any) -> Any:
    """Convert a string to lower case, for case-insensitive settings."""
    return value.lower() if isinstance(value, str) else value


def _check_identifier(text: str) -> str:
    if not 1 <= len(text) <= _LABEL_LENGTH_MAX or not text.isprintable() or " " in text:
        raise ValueError("must be 1 to 253 printable characters without spaces")
    return text


ListenAddress = Annotated[str, AfterValidator(_check_listen)]
"""A `host:port` to bind to. Port 0 selects a free port."""

Endpoints = Annotated[
    tuple[Endpoint, ...],
    BeforeValidator(_split_commas, json_schema_input_type=str | list[str]),
    Field(max_length=PEERS_MAX),
]
"""Addresses, as a list or a comma-separated string."""

ServiceAccounts = Annotated[
    tuple[Annotated[str, Field(pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$", max_length=317)], ...],
    BeforeValidator(_split_commas, json_schema_input_type=str | list[str]),
]
"""Kubernetes service accounts (`NAMESPACE/NAME`), as a list or a comma-separated string."""

CheckpointLocationList = Annotated[
    tuple[CheckpointLocation, ...],
    BeforeValidator(_split_commas, json_schema_input_type=str | list[str]),
]
"""Bucket URLs and directories, as a list or a comma-separated string."""

Seconds = Annotated[Ratio, Field(ge=0.1, le=3_600)]
Port = Annotated[Count, Field(ge=1, le=65_535)]
Identifier = Annotated[str, AfterValidator(_check_identifier)]
