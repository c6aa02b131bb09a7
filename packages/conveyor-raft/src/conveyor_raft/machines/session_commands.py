"""The commands of `SessionLayer` and their encoding.

The first byte is a tag, which is the only overhead for a command outside a session. An unknown tag
raises an exception, so a node never skips a command from a newer release.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Any, NamedTuple

from conveyor_raft.machines.codecs import CommandCodec
from conveyor_raft.machines.generations import (
    GENERATION_COMMANDS,
    decode_generation_command,
    encode_generation_command,
)

_OPEN = struct.Struct("<BI")
_ID = struct.Struct("<BQ")
_IN_SESSION = struct.Struct("<BQQQ")
PLAIN = b"\x00"
"""The prefix of a command outside a session. The wrapped machine's encoding follows."""
PLAIN_TAG, _OPEN_TAG, _KEEP_TAG, _CLOSE_TAG, _IN_TAG = range(5)
SESSION_OVERHEAD_BYTES = _IN_SESSION.size
"""The maximum size of the envelope around a command."""


class OpenSession(NamedTuple):
    """Open a session that expires after `ttl_ms` of inactivity. The result is its ID."""

    ttl_ms: int


class KeepSession(NamedTuple):
    """Reset a session's idle timer. The result is None."""

    session_id: int


class CloseSession(NamedTuple):
    """Close a session. The result is None, even if it has already ended."""

    session_id: int


class InSession(NamedTuple):
    """A command in a session. The client has all responses up to `answered_through`."""

    session_id: int
    number: int
    answered_through: int
    command: Any


SessionCommand = OpenSession | KeepSession | CloseSession | InSession
OWN_COMMANDS = frozenset((OpenSession, KeepSession, CloseSession, InSession, *GENERATION_COMMANDS))
"""The command types that the layer handles itself."""


class SessionCodec:
    """Encodes the layer's commands and wraps those of the inner machine."""

    def __init__(self, inner: CommandCodec[Any]) -> None:
        self._inner = inner

    def encode_command(self, command: Any) -> bytes:
        """Encode a session command or an application command."""
        if command.__class__ not in OWN_COMMANDS:
            return PLAIN + self._inner.encode_command(command)
        if isinstance(command, InSession):
            head = _IN_SESSION.pack(
                _IN_TAG, command.session_id, command.number, command.answered_through
            )
            return head + self._inner.encode_command(command.command)
        if isinstance(command, OpenSession):
            return _OPEN.pack(_OPEN_TAG, command.ttl_ms)
        if isinstance(command, KeepSession):
            return _ID.pack(_KEEP_TAG, command.session_id)
        if isinstance(command, CloseSession):
            return _ID.pack(_CLOSE_TAG, command.session_id)
        assert isinstance(command, GENERATION_COMMANDS)
        return encode_generation_command(command)

    def encode_commands(self, commands: Iterable[Any]) -> list[bytes]:
        """Encode several commands, with less overhead than `encode_command`."""
        encode = self._inner.encode_command
        return [
            self.encode_command(command)
            if command.__class__ in OWN_COMMANDS
            else PLAIN + encode(command)
            for command in commands
        ]

    def decode_command(self, data: bytes) -> Any:
        """Decode a command."""
        tag = data[0] if data else -1
        if tag == PLAIN_TAG:
            return self._inner.decode_command(data[1:])
        if tag == _IN_TAG:
            _, session_id, number, answered_through = _IN_SESSION.unpack_from(data)
            command = self._inner.decode_command(data[_IN_SESSION.size :])
            return InSession(session_id, number, answered_through, command)
        if tag == _OPEN_TAG:
            return OpenSession(_OPEN.unpack(data)[1])
        if tag in {_KEEP_TAG, _CLOSE_TAG}:
            session_id = _ID.unpack(data)[1]
            return KeepSession(session_id) if tag == _KEEP_TAG else CloseSession(session_id)
        step = decode_generation_command(data)
        if step is not None:
            return step
        raise ValueError(
            f"unknown command tag {tag}; run the release that wrote the log"
            if data
            else "the command is empty"
        )
