"""Converts a test's config to the forms in which a connector host receives it."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel, SecretStr

from conveyor_connectors.connector import Connector
from conveyor_connectors.fields import Mark, marked
from conveyor_connectors.validation import parse_config
from conveyor_registry.model.nested_config import flatten, path_of, unflatten
from conveyor_registry.model.problem import Path


class Config:
    """A stage's config. Its values can be numbers, booleans and paths, and secrets are plain text.

    Attributes:
        flat: The flattened config.
        secrets: The values of the `Secret` fields, by their key in `flat`.
        written: `flat` as a manifest would have it, with references instead of the secrets.
        parsed: The validated model.

    Raises:
        DocumentRefused: The config is invalid.
    """

    def __init__(self, model: type[Connector], config: Mapping[str, Any]) -> None:
        self.flat = {key: _text(value) for key, value in flatten(config).items()}
        references = {key: f"${{env:SECRET_{n}}}" for n, key in enumerate(self.flat)}
        self.parsed = parse_config(model, self.flat, written=references)
        paths = set(_secret_paths(self.parsed))
        self.secrets = {key: text for key, text in self.flat.items() if path_of(key) in paths}
        self.written = self.flat | {key: references[key] for key in self.secrets}

    def with_secrets(self, value: str) -> dict[str, Any]:
        """Return the nested config with another value for each secret."""
        return unflatten(self.flat | dict.fromkeys(self.secrets, value))

    def values(self, mark: Mark) -> list[str]:
        """Return the values of the fields with a mark."""
        found = [value for _, value in marked(self.parsed, mark)]
        return [str(one) for v in found for one in (v if isinstance(v, list | tuple) else [v])]

    @property
    def object_urls(self) -> list[str]:
        """The paths that are in an object store."""
        return [path for path in self.values(Mark.PATH) if "://" in path]


def _text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return os.fspath(value) if isinstance(value, os.PathLike) else str(value)


def _secret_paths(value: object, path: Path = ()) -> Iterator[Path]:
    if isinstance(value, SecretStr):
        yield path
    elif isinstance(value, BaseModel):
        for name, field in type(value).model_fields.items():
            yield from _secret_paths(getattr(value, name), (*path, field.alias or name))
    elif isinstance(value, Mapping | list | tuple):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _secret_paths(item, (*path, key))
