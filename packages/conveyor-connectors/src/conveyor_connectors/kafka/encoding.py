"""Encodes the values that the `kafka` sink writes."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from conveyor_connectors.kafka.decoding import codec_for
from conveyor_connectors.kafka.registry import NotRegisteredError, Registry, Schema, prefix_for
from conveyor_connectors.shared.queues.payloads import checked_json
from conveyor_sdk import Busy

REFRESH_S = 60.0
"""How long the latest version of a subject is cached."""

Encode = Callable[[bytes], bytes]
"""Raises `ValueError` for a payload that does not fit."""


@dataclass(frozen=True, slots=True)
class SchemaChoice:
    """Selects the schema to write with. The fields are those of the `kafka` sink."""

    format: str
    subject: str
    version: int | None
    schema: str | None
    register: bool
    message: str


class Encoder:
    """Finds the schema in the registry, and encodes with it."""

    def __init__(self, choice: SchemaChoice, registry: Registry) -> None:
        self._choice, self._registry = choice, registry
        self._encode: Encode | None = None
        self._refresh_at = 0.0
        self.schema_id: int | None = None

    def current(self) -> Encode:
        """Return the function that encodes a value. It blocks while it asks the registry.

        Raises:
            Busy: No schema is known yet, and the registry is unavailable or has none to use.
        """
        follows_latest = self._choice.version is None and self._choice.schema is None
        if self._encode is not None and not (
            follows_latest and time.monotonic() > self._refresh_at
        ):
            return self._encode
        try:
            schema = self._found()
            if self._encode is None or schema.id != self.schema_id:
                self._encode, self.schema_id = self._compiled(schema), schema.id
        except Busy:
            if self._encode is None:
                raise
        self._refresh_at = time.monotonic() + REFRESH_S
        return self._encode

    def _found(self) -> Schema:
        choice, registry = self._choice, self._registry
        try:
            if choice.schema is None:
                return registry.by_subject(choice.subject, choice.version)
            found = registry.id_of(
                choice.subject, choice.schema, choice.format, register=choice.register
            )
        except NotRegisteredError:
            missing = "a schema" if choice.schema is None else "the configured schema"
            missing = f"version {choice.version}" if choice.version else missing
            raise Busy(
                f"{registry.name} does not have {missing} for the subject {choice.subject}; "
                "register it, or give schema with register: true"
            ) from None
        return Schema(choice.schema, found, choice.format)

    def _compiled(self, schema: Schema) -> Encode:
        choice = self._choice
        name = f"the schema {schema.id} of the subject {choice.subject}"
        if schema.schema_type is None and choice.format != "avro":
            # Some registries name the type only in the response for an ID.
            schema.schema_type = self._registry.by_id(schema.id).schema_type
        if schema.format != choice.format:
            raise Busy(f"{name} is {schema.format}, not {choice.format}; correct format or subject")
        prefix = prefix_for(schema.id)
        if choice.format == "json":
            return lambda payload: prefix + json_value(payload)
        references = self._registry.referenced(schema)
        try:
            codec = codec_for(choice.format, schema.schema, references, choice.message)
        except ValueError as error:
            raise Busy(f"cannot use {name}: {error}", after=30) from None

        def encode(payload: bytes) -> bytes:
            try:
                return prefix + codec.encode(payload)
            except (ValueError, RecursionError) as error:
                raise ValueError(f"the record does not fit {name}: {error}") from None

        return encode


def json_value(payload: bytes) -> bytes:
    """Return a payload unchanged, or raise `ValueError` if it is not JSON."""
    try:
        return checked_json(payload)
    except ValueError as error:
        raise ValueError(f"the record {error}. To write it unchanged, set format: raw") from None
