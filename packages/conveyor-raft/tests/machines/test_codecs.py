"""Command encoding: by the machine's own codec, by `command_type`, or as plain values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

import pytest
from pydantic import BaseModel, Field

from conveyor_raft.machines.codecs import PlainCommands, TypedCommands, command_codec
from conveyor_raft.machines.key_value import KeyValueStateMachine


class Add(BaseModel):
    kind: Literal["add"] = "add"
    amount: int


class Clear(BaseModel):
    kind: Literal["clear"] = "clear"


@dataclass(frozen=True)
class Move:
    name: str
    by: int


class Typed:
    command_type = Annotated[Add | Clear, Field(discriminator="kind")]


def test_a_machine_with_a_codec_is_its_own_codec() -> None:
    machine = KeyValueStateMachine()
    assert command_codec(machine) is machine


def test_a_command_type_makes_json_that_is_checked_both_ways() -> None:
    """`command_type` encodes models, unions and dataclasses as validated JSON."""
    codec = command_codec(Typed())
    for command in (Add(amount=3), Clear()):
        assert codec.decode_command(codec.encode_command(command)) == command
    assert codec.encode_command(Clear()) == b'{"kind":"clear"}'
    with pytest.raises(ValueError, match="tag"):
        codec.encode_command("nonsense")
    with pytest.raises(ValueError, match="upgrade this node"):
        codec.decode_command(b'{"kind":"new"}')
    moves = TypedCommands(Move)
    assert moves.decode_command(moves.encode_command(Move("ann", -5))) == Move("ann", -5)


@pytest.mark.parametrize(
    "command", [None, True, 7, 0.5, "text", b"bytes", ("ann", 5), [1, 2], {"a": (1, None)}]
)
def test_without_either_commands_are_plain_values(command: object) -> None:
    """Plain commands round-trip with their value and type."""
    codec = command_codec(object())
    assert isinstance(codec, PlainCommands)
    again = codec.decode_command(codec.encode_command(command))
    assert (again, type(again)) == (command, type(command))


def test_what_is_no_plain_value_is_refused_with_the_remedy() -> None:
    """Unsupported values and unknown bytes are rejected with the remedy."""
    with pytest.raises(ValueError, match="define command_type"):
        PlainCommands().encode_command(object())
    with pytest.raises(ValueError, match="upgrade this node"):
        PlainCommands().decode_command(b"\xff")
