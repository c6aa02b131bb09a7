"""Field types for names, endpoints and labels, with validation and JSON Schema."""

import re
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, WithJsonSchema
from pydantic_core import PydanticCustomError

from conveyor_registry.model.names import (
    CONNECTOR_PREFIX,
    ENDPOINT,
    NAME_PATTERN,
    is_name,
    nearest,
    split_endpoint,
)

LABELS_MAX = 64
LABEL_VALUE_LENGTH_MAX = 256

NAME_SCHEMA: dict[str, Any] = {
    "type": ["string", "integer"],
    "pattern": f"^{NAME_PATTERN}$",
    "minimum": 0,
}
"""The schema of a name. An all-digit name does not need quotes."""

SERVICE_SCHEMA: dict[str, Any] = NAME_SCHEMA | {"pattern": f"^({CONNECTOR_PREFIX})?{NAME_PATTERN}$"}
"""The schema of a service's name or `connector/TYPE`."""

TEXTS_SCHEMA = {
    "type": ["object", "null"],
    "additionalProperties": {"type": ["string", "number", "boolean"]},
}
"""The schema of a string mapping. Unquoted numbers and booleans are read as strings."""

_LABEL_KEY = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._/-]{0,61}[A-Za-z0-9])?")


def _check_name(text: str) -> str:
    if not is_name(text):
        raise PydanticCustomError(
            "name",
            "{text} is not a valid name: use at most 63 lower-case letters, digits and '-', "
            "beginning and ending with a letter or digit",
            {"text": f"{text[:80]!r}"},
        )
    return text


def _check_service(text: str) -> str:
    prefix, slash, rest = text.partition("/")
    if slash and prefix + slash != CONNECTOR_PREFIX and nearest(prefix, ["connector"]):
        raise ValueError(f"write a connector as {CONNECTOR_PREFIX}{rest[:80]}")
    _check_name(text.removeprefix(CONNECTOR_PREFIX))
    return text


def _check_endpoint(text: str) -> str:
    try:
        port = split_endpoint(text)[1]
    except ValueError as error:
        raise PydanticCustomError("endpoint", "{reason}", {"reason": str(error)}) from None
    if port == 0:
        raise PydanticCustomError("endpoint", "{text} has no port", {"text": f"{text!r}"})
    return text


def _check_labels(labels: dict[str, str]) -> dict[str, str]:
    if len(labels) > LABELS_MAX:
        raise PydanticCustomError(
            "labels", "too many labels: {count} (at most 64)", {"count": len(labels)}
        )
    for key, value in labels.items():
        if _LABEL_KEY.fullmatch(key) is None:
            raise PydanticCustomError(
                "labels",
                "{key} is not a valid label key: use at most 63 letters, digits, '.', '_', '/' "
                "and '-', beginning and ending with a letter or digit",
                {"key": f"{key[:80]!r}"},
            )
        if len(value) > LABEL_VALUE_LENGTH_MAX:
            raise PydanticCustomError(
                "labels",
                "the value of label {key} is longer than 256 characters",
                {"key": f"{key!r}"},
            )
    return labels


def _empty_if_absent(value: Any) -> Any:
    return {} if value is None else value


Name = Annotated[
    str,
    AfterValidator(_check_name),
    WithJsonSchema(NAME_SCHEMA),
]
"""A name of at most 63 lower-case letters, digits and dashes."""

ServiceOrConnector = Annotated[
    str,
    AfterValidator(_check_service),
    WithJsonSchema(SERVICE_SCHEMA),
]
"""The name of a service, or `connector/TYPE`."""

Endpoint = Annotated[
    str,
    AfterValidator(_check_endpoint),
    WithJsonSchema({"type": "string", "pattern": f"^{ENDPOINT.pattern}$"}),
]
"""A `host:port` with a port from 1 to 65535."""

Labels = Annotated[
    dict[str, str],
    BeforeValidator(_empty_if_absent),
    AfterValidator(_check_labels),
    WithJsonSchema(
        TEXTS_SCHEMA
        | {
            "propertyNames": {"pattern": f"^{_LABEL_KEY.pattern}$"},
            "maxProperties": LABELS_MAX,
        }
    ),
]
"""At most 64 labels with values of at most 256 characters."""
