"""Packet drop rules for one network namespace, set through netlink.

A partition drops everything from an address, in one or both directions, and packet loss drops a
share of it. This module uses the nf_tables netlink protocol directly, so no program needs to be
installed.

All rules of a namespace are replaced in one transaction. The kernel confirms each change, and a
rejected change raises `OSError`.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Mapping

_NETLINK_NETFILTER = 12
_REQUEST, _ACK, _CREATE, _APPEND = 0x1, 0x4, 0x400, 0x800
_SUBSYSTEM = 10
_BATCH_BEGIN, _BATCH_END, _ERROR = 16, 17, 2
_NEW_TABLE, _DELETE_TABLE, _NEW_CHAIN, _NEW_RULE = 0, 2, 3, 6
_IPV4 = 2
_NESTED = 0x8000
_TABLE, _CHAIN = b"faults\0", b"input\0"
_REGISTER = struct.pack(">I", 1)
_SOURCE_OFFSET, _ADDRESS_BYTES = 12, 4
_INPUT_HOOK = 1
_CERTAIN = 100


class PacketFilter:
    """The rules of the namespace in which it is made."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        self._socket.bind((0, 0))
        self._socket.settimeout(5)
        self._sequence = 0

    def drop(self, shares: Mapping[str, int]) -> None:
        """Drop the given percentage of packets from each address, replacing all earlier rules."""
        messages = [
            (_NEW_TABLE, _CREATE, _attribute(1, _TABLE)),  # Ensure that the deletion succeeds.
            (_DELETE_TABLE, 0, _attribute(1, _TABLE)),
            (_NEW_TABLE, _CREATE, _attribute(1, _TABLE)),
            (_NEW_CHAIN, _CREATE, _chain()),
        ]
        messages += [
            (_NEW_RULE, _CREATE | _APPEND, _rule(address, share))
            for address, share in shares.items()
        ]
        self._transact(messages)

    def close(self) -> None:
        """Close the socket. The rules remain as long as the namespace exists."""
        self._socket.close()

    def _transact(self, messages: list[tuple[int, int, bytes]]) -> None:
        batch = self._message(_BATCH_BEGIN, 0, b"", 0, _SUBSYSTEM)
        wanted = set()
        for kind, flags, body in messages:
            batch += self._message(_SUBSYSTEM << 8 | kind, flags | _ACK, body, _IPV4, 0)
            wanted.add(self._sequence)
        batch += self._message(_BATCH_END, 0, b"", 0, _SUBSYSTEM)
        self._socket.send(batch)
        while wanted:
            answers = self._socket.recv(65536)
            while answers:
                length, kind, _, sequence, _ = struct.unpack_from("=IHHII", answers)
                if kind == _ERROR:
                    (code,) = struct.unpack_from("=i", answers, 16)
                    if code:
                        raise OSError(-code, f"nf_tables: {os.strerror(-code)}")
                    wanted.discard(sequence)
                answers = answers[(length + 3) & ~3 :]

    def _message(self, kind: int, flags: int, body: bytes, family: int, resource: int) -> bytes:
        self._sequence += 1
        payload = struct.pack(">BBH", family, 0, resource) + body
        head = struct.pack("=IHHII", 16 + len(payload), kind, flags | _REQUEST, self._sequence, 0)
        return head + payload


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + b"\0" * (-len(value) % 4)


def _nest(kind: int, *parts: bytes) -> bytes:
    return _attribute(kind | _NESTED, b"".join(parts))


def _number(kind: int, value: int) -> bytes:
    return _attribute(kind, struct.pack(">I", value))


def _chain() -> bytes:
    hook = _nest(4, _number(1, _INPUT_HOOK), _number(2, 0))
    return _attribute(1, _TABLE) + _attribute(3, _CHAIN) + hook + _attribute(7, b"filter\0")


def _rule(address: str, share: int) -> bytes:
    """Build `ip saddr ADDRESS numgen random mod 100 < SHARE drop`."""
    source = [_number(2, 1), _number(3, _SOURCE_OFFSET), _number(4, _ADDRESS_BYTES)]
    expressions = [
        _expression(b"payload\0", _attribute(1, _REGISTER), *source),
        _expression(b"cmp\0", *_compared(0, socket.inet_aton(address))),
    ]
    if share < _CERTAIN:
        expressions += [
            _expression(b"numgen\0", _attribute(1, _REGISTER), _number(2, 100), _number(3, 1)),
            _expression(
                b"byteorder\0",
                _attribute(1, _REGISTER),
                _attribute(2, _REGISTER),
                _number(3, 1),
                _number(4, 4),
                _number(5, 4),
            ),
            _expression(b"cmp\0", *_compared(2, struct.pack(">I", share))),
        ]
    verdict = _nest(2, _nest(2, _number(1, 0)))
    expressions.append(_expression(b"immediate\0", _number(1, 0), verdict))
    return _attribute(1, _TABLE) + _attribute(2, _CHAIN) + _nest(4, *expressions)


def _expression(name: bytes, *attributes: bytes) -> bytes:
    return _nest(1, _attribute(1, name), _nest(2, *attributes))


def _compared(operator: int, value: bytes) -> list[bytes]:
    return [_attribute(1, _REGISTER), _number(2, operator), _nest(3, _attribute(1, value))]
