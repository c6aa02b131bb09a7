"""Chooses how a state machine's commands are encoded in the log.

In order of precedence:

1. The machine's own `encode_command` and `decode_command`.
2. JSON, validated against its `command_type`. This can be any type that pydantic supports, such as
   a model, a union of models, a dataclass or a tuple.
3. Plain values: None, bool, int, float, str, bytes, and tuples, lists and dicts of them.

Commands are never pickled. An invalid command raises `ValueError` before it is proposed. A log
entry that cannot be decoded raises `ValueError` and stops the node; it is never skipped.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeVar, runtime_checkable

from pydantic import TypeAdapter, ValidationError

from conveyor_raft.machines.base import R_co, S_co, StateMachine
from conveyor_raft.machines.results import PlainResults

C = TypeVar("C")


@runtime_checkable
class CommandCodec(Protocol[C]):
    """The methods of a state machine that encodes its own commands."""

    def encode_command(self, command: C) -> bytes:
        """Encode a command for the log, or raise `ValueError` if it is invalid."""
        ...

    def decode_command(self, data: bytes) -> C:
        """Decode a command. An unknown command must raise an exception, not be skipped."""
        ...


class CodedStateMachine(StateMachine[C, R_co, S_co], CommandCodec[C], Protocol):
    """A state machine that is also a `CommandCodec`."""


class TypedCommands:
    """The JSON codec for a `command_type`, which validates in both directions."""

    def __init__(self, command_type: Any) -> None:
        self._adapter: TypeAdapter[Any] = TypeAdapter(command_type)

    def encode_command(self, command: Any) -> bytes:
        """Encode a command as JSON.

        Raises:
            ValueError: The command does not match the type.
        """
        return self._adapter.dump_json(self._adapter.validate_python(command, strict=True))

    def decode_command(self, data: bytes) -> Any:
        """Decode a command."""
        try:
            return self._adapter.validate_json(data)
        except ValidationError as error:
            raise ValueError(_advice(str(error))) from error


class PlainCommands:
    """The codec for commands that are plain values."""

    def __init__(self) -> None:
        self._plain = PlainResults()

    def encode_command(self, command: Any) -> bytes:
        """Encode a plain value.

        Raises:
            ValueError: The command is not a plain value.
        """
        try:
            return self._plain.encode_result(command)
        except TypeError as error:
            raise ValueError(
                f"{error}; define command_type, or encode_command and decode_command, on the "
                "state machine"
            ) from error

    def decode_command(self, data: bytes) -> Any:
        """Decode a plain value."""
        try:
            return self._plain.decode_result(data)
        except Exception as error:
            raise ValueError(_advice(str(error))) from error


def command_codec(machine: object) -> CommandCodec[Any]:
    """Return the command codec for a state machine."""
    if isinstance(machine, CommandCodec):
        return machine
    command_type = getattr(machine, "command_type", None)
    return PlainCommands() if command_type is None else TypedCommands(command_type)


def _advice(reason: str) -> str:
    return (
        f"the log contains a command that this release cannot decode ({reason}); upgrade this node"
    )
