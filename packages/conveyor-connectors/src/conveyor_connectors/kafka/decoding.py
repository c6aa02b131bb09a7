"""Decodes the keys or values of Kafka messages to JSON."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Protocol

from conveyor_connectors.kafka.registry import PREFIX_BYTES, NotRegisteredError, Registry
from conveyor_connectors.shared.queues.payloads import checked_json
from conveyor_sdk import Busy
from conveyor_sdk.values import json_text
from conveyor_sdk.values.json_forms import fault_in

UNKNOWN_S = 5.0
"""How long the decoder assumes that an ID which the registry lacks stays unknown."""


class Codec(Protocol):
    """The messages of one schema, without the schema's ID. Both methods raise `ValueError`."""

    def decode(self, data: bytes) -> tuple[object, str]:
        """Return a message's value, and the header that names its column types."""

    def encode(self, payload: bytes) -> bytes:
        """Encode a JSON value."""


def codec_for(kind: str, schema: str, references: Mapping[str, str], message: str = "") -> Codec:
    """Compile an Avro or Protobuf schema. It blocks.

    Raises:
        ValueError: The schema is invalid.
    """
    if kind == "avro":
        from conveyor_connectors.kafka.avro import AvroCodec  # noqa: PLC0415

        return AvroCodec(schema, references)
    from conveyor_connectors.kafka.protobuf import ProtobufCodec  # noqa: PLC0415

    return ProtobufCodec(schema, references, message)


class Decoder:
    """Decodes one format. `decode` never waits, so call `load` for the `missing` schemas first."""

    def __init__(self, kind: str, registry: Registry | None) -> None:
        self._format, self._registry = kind, registry
        self._codecs: dict[bytes, Codec] = {}
        """By the prefix with the schema's ID."""
        self._problems: dict[bytes, tuple[str, float]] = {}
        """By prefix, why a schema cannot be used, and when to ask again."""

    @property
    def uses_schemas(self) -> bool:
        """Whether `load` can be needed."""
        return self._format in ("avro", "protobuf")

    def missing(self, values: Iterable[bytes | None]) -> list[bytes]:
        """Return the prefixes whose schemas must be loaded before these values are decoded."""
        prefixes = {value[:PREFIX_BYTES] for value in values if value} - self._codecs.keys()
        now = time.monotonic()
        return [
            one
            for one in prefixes
            if _is_prefix(one) and self._problems.get(one, ("", 0))[1] <= now
        ]

    def load(self, prefix: bytes) -> None:
        """Fetch and compile a schema. It blocks.

        Raises:
            Busy: The registry is unavailable, or the schema cannot be compiled.
        """
        registry, schema_id = self._registry, int.from_bytes(prefix, "big")
        assert registry is not None
        try:
            schema = registry.by_id(schema_id) if schema_id < 1 << 31 else None
        except NotRegisteredError:
            schema = None
        if schema is None or schema.format != self._format:
            problem = f"is {schema.format}" if schema else f"is not in {registry.name}"
            reason = f"names the schema {schema_id}, which {problem}"
            self._problems[prefix] = reason, time.monotonic() + UNKNOWN_S
            return
        try:
            self._codecs[prefix] = codec_for(
                self._format, schema.schema, registry.referenced(schema)
            )
        except ValueError as error:
            raise Busy(
                f"cannot use the schema {schema_id} of {registry.name}: {error}. To continue "
                "without decoding, set format: raw",
                after=30,
            ) from None

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """Return JSON, and the header that names its column types, if they are known.

        Raises:
            ValueError: The data is corrupt. The message is a predicate, such as "is not JSON".
        """
        if self._format == "json":  # JSON needs no schema to be read, and never starts with NUL.
            return checked_json(data[PREFIX_BYTES:] if data[:1] == b"\0" else data), ""
        prefix = data[:PREFIX_BYTES]
        if (codec := self._codecs.get(prefix)) is None:
            if _is_prefix(prefix):
                raise ValueError(self._problems[prefix][0])
            raise ValueError("does not start with a zero byte and a schema ID")
        try:
            value, columns = codec.decode(data[PREFIX_BYTES:])
        except (ValueError, RecursionError) as error:
            schema_id = int.from_bytes(prefix, "big")
            raise ValueError(
                f"does not fit the {self._format} schema {schema_id}: {error}"
            ) from None
        try:
            return json_text.dumps(value), columns
        except (ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"cannot become JSON: {fault_in(value) or error}") from None


def _is_prefix(data: bytes) -> bool:
    return len(data) == PREFIX_BYTES and data[0] == 0
