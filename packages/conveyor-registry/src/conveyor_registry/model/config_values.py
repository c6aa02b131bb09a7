"""The `config` of a stage or service document: strings, which a connector may nest."""

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, TypeAdapter, WithJsonSchema

from conveyor_registry.model.document import CONFIG_ENTRIES_MAX, Absent, check_config_size
from conveyor_registry.model.nested_config import flatten

DEPTH_MAX = 16
_NOT_NULL = {"type": ["string", "number", "boolean", "array", "object"]}


def _check_value(value: Any) -> Any:
    # A union of the three types would report each mistake three times.
    if isinstance(value, dict):
        return _MAPPING.validate_python(value)
    if isinstance(value, list | tuple):
        return _LIST.validate_python(value)
    return _STRING.validate_python(value)


_Value = Annotated[Any, BeforeValidator(_check_value)]
_STRING = TypeAdapter(str)
_LIST = TypeAdapter(list[_Value])
_MAPPING = TypeAdapter(dict[str, _Value])


def _check_depth(config: Any) -> Any:
    level = [config]
    for _ in range(DEPTH_MAX + 1):
        level = [
            item
            for node in level
            if isinstance(node, dict | list | tuple)
            for item in (node.values() if isinstance(node, dict) else node)
        ]
        if not level:
            return config
    raise ValueError(f"nested too deeply (at most {DEPTH_MAX} levels)")


def _check_size(config: dict[str, Any]) -> dict[str, Any]:
    check_config_size(flatten(config) if nested_keys(config) else config)
    return config


def nested_keys(config: Mapping[str, Any] | None) -> list[str]:
    """Return the keys whose values are lists or mappings."""
    return [key for key, value in (config or {}).items() if not isinstance(value, str)]


NestedConfig = Annotated[
    dict[str, _Value],
    BeforeValidator(_check_depth),
    Absent,
    AfterValidator(_check_size),
    WithJsonSchema(
        {
            "type": ["object", "null"],
            "additionalProperties": {
                **_NOT_NULL,
                "items": _NOT_NULL,
                "additionalProperties": _NOT_NULL,
            },
            "maxProperties": CONFIG_ENTRIES_MAX,
        }
    ),
]
"""A configuration as written: at most 256 strings and 65,536 characters, once flattened."""
