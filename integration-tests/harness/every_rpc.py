"""List every Conveyor RPC from the protobuf descriptors, and build requests for them."""

from __future__ import annotations

import json
import pkgutil
from collections.abc import Callable, Iterator, Mapping
from importlib import import_module
from typing import Any, NamedTuple

from google.protobuf.descriptor import FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

import conveyor_control.wire
import conveyor_grpc.wire
import conveyor_raft.wire
import conveyor_sdk.wire

WIRES = (conveyor_control.wire, conveyor_grpc.wire, conveyor_raft.wire, conveyor_sdk.wire)
DEPTH_MAX = 3


class Rpc(NamedTuple):
    """One method of one service."""

    service: str
    name: str
    descriptor: MethodDescriptor

    @property
    def path(self) -> str:
        """The gRPC method path."""
        return f"/{self.service}/{self.name}"

    @property
    def request(self) -> type[Message]:
        """The class of its requests."""
        return GetMessageClass(self.descriptor.input_type)

    @property
    def response(self) -> type[Message]:
        """The class of its responses."""
        return GetMessageClass(self.descriptor.output_type)


def every_rpc() -> list[Rpc]:
    """Return all methods of all protos, sorted."""
    found = {}
    for package in WIRES:
        for module in pkgutil.iter_modules(package.__path__):
            if not module.name.endswith("_pb2"):
                continue
            descriptor = import_module(f"{package.__name__}.{module.name}").DESCRIPTOR
            for service in descriptor.services_by_name.values():
                for method in service.methods:
                    rpc = Rpc(service.full_name, method.name, method)
                    found[rpc.path] = rpc
    return [found[path] for path in sorted(found)]


def request_about(rpc: Rpc, texts: Mapping[str, str], document: Mapping[str, Any]) -> Message:
    """Return a request with its string fields filled from `texts`, by field name."""
    message = rpc.request()
    _fill(message, texts, json.dumps(document).encode(), DEPTH_MAX)
    return message


def _fill(message: Any, texts: Mapping[str, str], document: bytes, depth: int) -> None:
    for field in message.DESCRIPTOR.fields:
        value: Any
        if field.type == FieldDescriptor.TYPE_STRING:
            value = texts.get(field.name, "x")
        elif field.name == "documents" and field.type == FieldDescriptor.TYPE_BYTES:
            value = document
        elif field.type == FieldDescriptor.TYPE_MESSAGE and depth:
            if field.message_type.GetOptions().map_entry:
                continue
            inner = getattr(message, field.name)
            _fill(inner.add() if field.is_repeated else inner, texts, document, depth - 1)
            continue
        else:
            continue
        if field.is_repeated:
            getattr(message, field.name).append(value)
        else:
            setattr(message, field.name, value)


def text_fields(message: Any) -> Iterator[tuple[str, Callable[[Any, str], None]]]:
    """Yield the path of each string field, with a function that sets it in a copy."""
    for field, value in message.ListFields():
        if field.type == FieldDescriptor.TYPE_STRING:
            if field.is_repeated:
                yield field.name, lambda copy, text, name=field.name: _first(copy, name, text)
            else:
                yield field.name, lambda copy, text, name=field.name: setattr(copy, name, text)
        elif field.type == FieldDescriptor.TYPE_MESSAGE:
            if field.message_type.GetOptions().map_entry:
                continue
            for path, write in text_fields(value[0] if field.is_repeated else value):
                yield f"{field.name}.{path}", _within(field.name, field.is_repeated, write)


def _first(message: Any, name: str, text: str) -> None:
    getattr(message, name)[0] = text


def _within(
    name: str, repeated: bool, write: Callable[[Any, str], None]
) -> Callable[[Any, str], None]:
    def written(message: Any, text: str) -> None:
        inner = getattr(message, name)
        write(inner[0] if repeated else inner, text)

    return written
