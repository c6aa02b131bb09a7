"""Derives a service's `origin` and `uses_local_paths` from the marks on its connector's fields."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from hashlib import blake2b

from pydantic_core import to_jsonable_python

from conveyor_connectors.connector import Connector
from conveyor_connectors.fields import Mark, marked
from conveyor_registry.model.nested_config import path_of
from conveyor_registry.model.problem import Path, render_path
from conveyor_registry.model.secret_references import Reference, split
from conveyor_sdk.process.redaction import MASK

ORIGIN_CHARS_MAX = 256

_LOGIN = re.compile(r"(?<=://)[^\s/\"]*@")


def configured_origin(connector: Connector, written: Mapping[str, str]) -> str:
    """Return the connector's name and the fields that identify its input.

    The routers store the result, so its form must never change. It omits secrets and the logins in
    URLs, so that changing them keeps the positions. It also omits defaults, so that a later release
    can add a field.
    """
    defaults = {
        (field.alias or name,): field.default
        for name, field in type(connector).model_fields.items()
    }
    parts = [
        f"{render_path(path)}={_LOGIN.sub('', _masked(path, written) or _text(value))}"
        for path, value in marked(connector, Mark.ORIGIN)
        if path not in defaults or value != defaults[path] or _masked(path, written)
    ]
    return " ".join([connector.connector_type.name, *sorted(parts)])


def whole_origin(configured: str, own: str) -> str:
    """Append the origin that the service reports. A digest replaces the end of a long result."""
    text = f"{configured} ({own})" if own else configured
    if len(text) <= ORIGIN_CHARS_MAX:
        return text
    digest = blake2b(text.encode(), digest_size=8).hexdigest()
    return f"{text[: ORIGIN_CHARS_MAX - len(digest) - 1]}#{digest}"


def uses_local_paths(connector: Connector) -> bool:
    """Return whether the configuration names a path on this machine."""
    return any(
        "://" not in str(path) or str(path).startswith("file://")
        for _, value in marked(connector, Mark.PATH)
        for path in (value if isinstance(value, list | tuple) else [value])
    )


def _masked(path: Path, written: Mapping[str, str]) -> str:
    """Return a field as written, with its secret references masked. Empty if it has none."""
    below = {key: split(text) for key, text in written.items() if path_of(key)[: len(path)] == path}
    if not any(isinstance(part, Reference) for parts in below.values() for part in parts):
        return ""
    texts = {
        key: "".join(part if isinstance(part, str) else MASK for part in parts)
        for key, parts in below.items()
    }
    return _text(next(iter(texts.values())) if len(texts) == 1 else texts)


def _text(value: object) -> str:
    if isinstance(value, str):
        return value
    plain = to_jsonable_python(sorted(value) if isinstance(value, set | frozenset) else value)
    return json.dumps(plain, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
