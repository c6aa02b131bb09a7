"""Compiles the Protobuf schemas of a registry, and reads and writes their messages.

After the schema's ID, a message has the path of its type in the schema: a count and that many
indexes, as zigzag varints. The path to the first type is shortened to one zero byte.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from conveyor_connectors.kafka.protobuf_values import column_types, fill, plain
from conveyor_connectors.shared.column_types import format_types
from conveyor_sdk.carrier.columns import varint

COMPILE_S = 60
_MAIN = "conveyor-schema.proto"
_BUILT_IN = {
    "confluent/meta.proto": """package confluent; import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }""",
    "confluent/type/decimal.proto": """package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }""",
    "google/type/date.proto": """package google.type;
        message Date { int32 year = 1; int32 month = 2; int32 day = 3; }""",
    "google/type/timeofday.proto": """package google.type;
        message TimeOfDay {
          int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4;
        }""",
}
"""Kafka Connect's schemas import these files without declaring references."""


class ProtobufCodec:
    """The messages of one Protobuf schema.

    Args:
        schema: The text of a `.proto` file.
        references: The files that it imports, by name.
        message: The name of the type to encode. Defaults to the first.

    Raises:
        ValueError: The schema is invalid, or has no such type.
    """

    def __init__(self, schema: str, references: Mapping[str, str], message: str = "") -> None:
        pool, files = descriptor_pool.DescriptorPool(), _compiled(schema, references).file
        for file in files:
            pool.Add(file)
        main = next(file for file in files if file.name == _MAIN)
        self._types: dict[bytes, tuple[Any, str]] = {}
        """By encoded path, a type's class and the header that names its column types."""
        paths: dict[str, bytes] = {}
        for path, name in _types(main.message_type, (), main.package):
            found = pool.FindMessageTypeByName(name)
            paths[name] = b"".join(varint(2 * number) for number in (len(path), *path))
            header = format_types(column_types(found))
            self._types[paths[name]] = message_factory.GetMessageClass(found), header
        if not paths:
            raise ValueError("it defines no message")
        first = next(iter(paths))
        self._types[b"\0"], paths[first] = self._types[paths[first]], b"\0"
        path_written = paths.get(message or first) or paths.get(f"{main.package}.{message}")
        if path_written is None:
            raise ValueError(f"it has no message {message}, only {', '.join(paths)}")
        self._written = path_written

    def decode(self, data: bytes) -> tuple[object, str]:
        """Return a message's value, and the header that names its column types.

        Raises:
            ValueError: The data does not fit the schema.
        """
        path = data[:1]
        if path != b"\0":
            path = next((one for one in self._types if data.startswith(one)), b"")
        if not path:
            raise ValueError("its message indexes name no type of the schema")
        kind, header = self._types[path]
        try:
            return plain(kind.FromString(data[len(path) :])), header
        except (DecodeError, ArithmeticError) as error:
            raise ValueError(str(error)) from error

    def encode(self, payload: bytes) -> bytes:
        """Encode a JSON object.

        Raises:
            ValueError: The payload is not JSON, or does not fit the schema.
        """
        message = self._types[self._written][0]()
        fill(message, payload)
        data: bytes = message.SerializeToString()
        return self._written + data


def _types(
    types: Sequence[descriptor_pb2.DescriptorProto], path: tuple[int, ...], scope: str
) -> Iterator[tuple[tuple[int, ...], str]]:
    """Yield the path and full name of each type. As in Java, the entries of maps do not count."""
    for index, one in enumerate(one for one in types if not one.options.map_entry):
        name = f"{scope}.{one.name}".removeprefix(".")
        yield (*path, index), name
        yield from _types(one.nested_type, (*path, index), name)


def _compiled(schema: str, references: Mapping[str, str]) -> descriptor_pb2.FileDescriptorSet:
    """Run protoc, in a process of its own because it reports errors only on standard error."""
    built_in = {name: f'syntax = "proto3"; {text}' for name, text in _BUILT_IN.items()}
    with tempfile.TemporaryDirectory(prefix="conveyor-proto-") as directory:
        root = Path(directory) / "source"
        for name, text in {**built_in, **references, _MAIN: schema}.items():
            if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts:
                raise ValueError(f"the name of its reference {name!r} is not a relative path")
            try:
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_text(text, encoding="utf-8")
            except OSError as error:
                raise ValueError(f"cannot store the file {name!r}: {error.strerror}") from error
        output = Path(directory) / "descriptors"
        options = (f"-I{root}", "--include_imports", f"--descriptor_set_out={output}")
        try:
            done = subprocess.run(
                [sys.executable, "-P", "-m", "grpc_tools.protoc", *options, _MAIN],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=COMPILE_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise ValueError(f"protoc did not finish within {COMPILE_S} s") from None
        if done.returncode:
            raise ValueError(" ".join(done.stderr.decode(errors="replace").split())[:500])
        return descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes())
