"""Converts a connector's nested `config` to the flat map of strings that the cluster uses.

A nested value is stored under its JSON Pointer (RFC 6901): `{"tables": ["a"]}` becomes
`{"/tables/0": "a"}`. Secret references, redaction and limits therefore work as for any service. A
top-level string keeps its plain key. So that the conversion is reversible, a mapping key that
consists of digits is prefixed with `~2`, and an empty list or mapping has a last segment of `~3` or
`~4`.
"""

from collections.abc import Mapping
from typing import Any

_DIGITS, _EMPTY_LIST, _EMPTY_MAPPING = "~2", "~3", "~4"


def flatten(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the flat form of a nested config. The leaves are not changed."""
    flat: dict[str, Any] = {}
    for key, value in config.items():
        if isinstance(value, Mapping | list | tuple) or key.startswith("/"):
            _add(flat, f"/{_escaped(key)}", value)
        else:
            flat[key] = value
    return flat


def _add(flat: dict[str, Any], pointer: str, value: Any) -> None:
    if isinstance(value, Mapping):
        for key, item in value.items():
            _add(flat, f"{pointer}/{_escaped(key)}", item)
        if not value:
            flat[f"{pointer}/{_EMPTY_MAPPING}"] = ""
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            _add(flat, f"{pointer}/{index}", item)
        if not value:
            flat[f"{pointer}/{_EMPTY_LIST}"] = ""
    else:
        flat[pointer] = value


def _escaped(key: str) -> str:
    return _DIGITS + key if _is_index(key) else key.replace("~", "~0").replace("/", "~1")


def _is_index(segment: str) -> bool:
    return segment.isascii() and segment.isdigit()


def path_of(key: str) -> tuple[str | int, ...]:
    """Return the keys and list indexes that lead to the value with a flat key."""
    if not key.startswith("/"):
        return (key,)
    return tuple(
        int(part)
        if _is_index(part)
        else part.removeprefix(_DIGITS).replace("~1", "/").replace("~0", "~")
        for part in key[1:].split("/")
        if part not in (_EMPTY_LIST, _EMPTY_MAPPING)
    )


def unflatten(flat: Mapping[str, str]) -> dict[str, Any]:
    """Return the nested config, with the keys of each mapping sorted.

    Raises:
        ValueError: The keys contradict each other, which `flatten` never produces.
    """
    root: dict[Any, Any] = {}
    for key, value in sorted(flat.items()):
        *parents, last = path_of(key) or (key,)
        node = root
        for part in parents:
            node = node.setdefault(part, {})
            if not isinstance(node, dict):
                raise ValueError(f"the config key {key!r} is inside a value that is not a mapping")
        if last in node:
            raise ValueError(f"the config key {key!r} is given twice")
        ending = key.rpartition("/")[2] if key.startswith("/") else ""
        node[last] = [] if ending == _EMPTY_LIST else {} if ending == _EMPTY_MAPPING else value
    return {str(key): _with_lists(value) for key, value in root.items()}


def _with_lists(node: Any) -> Any:
    if not isinstance(node, dict):
        return node
    if node and all(isinstance(key, int) for key in node):
        return [_with_lists(node[index]) for index in sorted(node)]
    return {str(key): _with_lists(value) for key, value in node.items()}
