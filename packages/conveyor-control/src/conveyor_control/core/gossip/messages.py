"""Gossip messages and their binary encoding. Every message fits in one packet.

Two nodes first compare *summaries*, which cover a range of node IDs with one fingerprint of the
known versions and each node's heartbeat. Usually the fingerprints are equal, and the exchange costs
only four bytes per node. Otherwise a *digest* lists the known version of each node in the range,
and *deltas* carry the missing values. A range never spans packets, so a lost packet affects only
its own contents, however large the cluster is.

This module performs no I/O.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from conveyor_control.core.gossip.node_values import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    Entry,
    Progress,
    Update,
)

ID_MAX = 2**64 - 1
GENERATION_MAX = 2**63
_SUMMARY, _DIGEST, _DELTA = 1, 2, 3
_ANSWER = 0x80

_RANGE = struct.Struct(">QQQB")
_DIGEST_HEAD = struct.Struct(">QQB")
_PROGRESS = struct.Struct(">QQIII")
_UPDATE = struct.Struct(">QQIIIIH")
_ENTRY = struct.Struct(">IBH")
_DELETED = 0xFFFF

RANGE_NODES_MAX = 32
DIGEST_NODES_MAX = 40
RANGE_HEAD_BYTES = _RANGE.size
MESSAGE_HEAD_BYTES = 1


class BadMessage(ValueError):  # noqa: N818 - named after the input
    """The bytes are not a valid message."""


class IdRange(NamedTuple):
    """The nodes with IDs from `first` to `last`: their fingerprint and heartbeats, by ID."""

    first: int
    last: int
    fingerprint: int
    heartbeats: Sequence[int]


class Summary(NamedTuple):
    """Ranges to compare. With `answer`, the receiver replies with anything newer."""

    ranges: Sequence[IdRange]
    answer: bool


class Digest(NamedTuple):
    """The versions of nodes that the sender knows.

    With `answer`, it lists all gossiped nodes from `first` to `last`, and asks the receiver for a
    digest of those for which the sender is ahead. Without it, it only requests what the sender
    lacks.
    """

    first: int
    last: int
    known: Sequence[Progress]
    answer: bool


class Delta(NamedTuple):
    """The updates that the receiver lacks."""

    updates: Sequence[Update]


Message: TypeAlias = Summary | Digest | Delta


def encode(message: Message) -> bytes:
    """Encode a message."""
    if isinstance(message, Delta):
        return b"".join((bytes([_DELTA]), *map(_update_bytes, message.updates)))
    flag = _ANSWER * message.answer
    if isinstance(message, Digest):
        head = _DIGEST_HEAD.pack(message.first, message.last, len(message.known))
        known = (_PROGRESS.pack(*progress) for progress in message.known)
        return b"".join((bytes([_DIGEST | flag]), head, *known))
    parts = [bytes([_SUMMARY | flag])]
    for first, last, fingerprint, heartbeats in message.ranges:
        count = len(heartbeats)
        parts.append(_RANGE.pack(first, last, fingerprint, count))
        parts.append(struct.pack(f">{count}I", *heartbeats))
    return b"".join(parts)


def decode(data: bytes) -> Message:
    """Decode a message.

    Raises:
        BadMessage: The message is truncated or invalid.
    """
    if not data:
        raise BadMessage("it is empty")
    kind, answer = data[0] & ~_ANSWER, bool(data[0] & _ANSWER)
    try:
        if kind == _SUMMARY:
            return Summary(list(_ranges(data)), answer)
        if kind == _DIGEST:
            return _digest(data, answer)
        if kind == _DELTA:
            return Delta(list(_updates(data)))
    except (struct.error, UnicodeDecodeError) as error:
        raise BadMessage(f"it is truncated or damaged ({error})") from error
    raise BadMessage(f"unknown message kind {kind}")


def _ranges(data: bytes) -> Iterator[IdRange]:
    at = 1
    while at < len(data):
        first, last, fingerprint, count = _RANGE.unpack_from(data, at)
        at += _RANGE.size
        if first > last:
            raise BadMessage("a range ends before it begins")
        yield IdRange(first, last, fingerprint, struct.unpack_from(f">{count}I", data, at))
        at += 4 * count


def _digest(data: bytes, answer: bool) -> Digest:
    first, last, count = _DIGEST_HEAD.unpack_from(data, 1)
    body = memoryview(data)[1 + _DIGEST_HEAD.size :]
    if len(body) != count * _PROGRESS.size:
        raise BadMessage("its length does not match its node count")
    known = [Progress(*each) for each in _PROGRESS.iter_unpack(body)]
    for progress in known:
        _check_node(progress.node_id, progress.generation)
        if not first <= progress.node_id <= last:
            raise BadMessage("a node is outside of the digest's range")
    return Digest(first, last, known, answer)


def _update_bytes(update: Update) -> bytes:
    parts = [_UPDATE.pack(*update[:6], len(update.entries))]
    for key, value, version in update.entries:
        name, text = key.encode(), (value or "").encode()
        size = _DELETED if value is None else len(text)
        parts += _ENTRY.pack(version, len(name), size), name, text
    return b"".join(parts)


def _updates(data: bytes) -> Iterator[Update]:
    at = 1
    while at < len(data):
        who, generation, heartbeat, since, up_to, floor, count = _UPDATE.unpack_from(data, at)
        at += _UPDATE.size
        entries = []
        for _ in range(count):
            entry, at = _entry(data, at)
            entries.append(entry)
        update = Update(who, generation, heartbeat, since, up_to, floor, entries)
        _check_node(update.node_id, update.generation)
        versions = [update.since, *(entry.version for entry in entries)]
        rising = all(low < high for low, high in pairwise(versions))
        if not rising or versions[-1] > update.up_to:
            raise BadMessage("the versions of an update are not increasing")
        yield update


def _entry(data: bytes, at: int) -> tuple[Entry, int]:
    version, name_size, size = _ENTRY.unpack_from(data, at)
    at += _ENTRY.size
    value_at = at + name_size
    end = value_at + (0 if size == _DELETED else size)
    if name_size > KEY_BYTES_MAX or end - value_at > VALUE_BYTES_MAX:
        raise BadMessage(f"a key of {name_size} bytes with a value of {size} bytes is too large")
    if end > len(data):
        raise BadMessage("it is truncated within a value")
    value = None if size == _DELETED else data[value_at:end].decode()
    return Entry(data[at:value_at].decode(), value, version), end


def _check_node(node_id: int, generation: int) -> None:
    if not node_id or generation > GENERATION_MAX:
        raise BadMessage(f"invalid node ID {node_id} or generation {generation}")
