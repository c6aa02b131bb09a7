"""The fuzzer's mutations of envelopes, fields and bytes.

The random source is always an argument. The expected outcomes are defined in `fuzzing`.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message as Wire

from conveyor_raft.transport.codec import PROTOCOL_VERSION
from conveyor_raft.wire import raft_pb2 as pb

_NUMBERS = (0, 1, 2, 3, 7, 255, 1 << 31, 1 << 32, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)


def _other_cluster(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.cluster_id = rng.choice((b"", greeting.cluster_id + b"!", rng.randbytes(32)))


def _other_protocol(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.protocol = PROTOCOL_VERSION + rng.choice((1, 2, 1 << 20))


def _other_addressee(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.to += rng.randint(1, 9)


def _other_life_of_addressee(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.to_incarnation = rng.randbytes(16)


def _itself(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.sender = greeting.to


def _other_life_of_sender(greeting: pb.Greeting, rng: random.Random) -> None:
    greeting.incarnation = rng.randbytes(16)


Change = Callable[[pb.Greeting, random.Random], None]

FOREIGN: tuple[Change, ...] = (_other_cluster, _other_protocol, _other_addressee, _itself)
"""Mutations that produce an envelope that must be ignored."""

OTHER_LIVES: tuple[Change, ...] = (_other_life_of_addressee, _other_life_of_sender)
"""Mutations that produce an envelope that must be ignored unless it involves a leader."""


def change_fields(wire: Wire, rng: random.Random, times: int) -> None:
    """Replace fields of a message with arbitrary values of their type, or clear them."""
    for _ in range(times):
        owner: Any = wire
        field: Any = None
        value: Any = wire
        while isinstance(value, Wire):
            owner = value
            owner.SetInParent()
            if not owner.DESCRIPTOR.fields:
                return
            field = rng.choice(owner.DESCRIPTOR.fields)
            value = getattr(owner, field.name)
        _change_field(owner, field, value, rng)


def _change_field(owner: Any, field: Any, value: Any, rng: random.Random) -> None:
    if isinstance(value, bool):
        setattr(owner, field.name, not value)
    elif isinstance(value, int):
        limit = (1 << (32 if field.type == FieldDescriptor.TYPE_UINT32 else 64)) - 1
        near = value + rng.randint(-2, 2)
        setattr(owner, field.name, max(0, min(limit, rng.choice((*_NUMBERS, near, near)))))
    elif isinstance(value, bytes):
        setattr(owner, field.name, damage(value, rng))
    else:
        owner.ClearField(field.name)


def damage(data: bytes, rng: random.Random) -> bytes:
    """Return the bytes with flipped bits, truncated, duplicated or randomized."""
    changed = bytearray(data)
    match rng.randint(0, 5):
        case 0:
            return rng.randbytes(rng.randint(0, 64))
        case 1:
            return data[: rng.randint(0, len(data))]
        case 2:
            at = rng.randint(0, len(data))
            return data[:at] + rng.randbytes(rng.randint(1, 8)) + data[at:]
        case 3:
            at, end = sorted((rng.randint(0, len(data)), rng.randint(0, len(data))))
            return data + data[at:end]
        case _:
            for _ in range(rng.randint(1, 4) if changed else 0):
                changed[rng.randrange(len(changed))] ^= 1 << rng.randint(0, 7)
            return bytes(changed)
