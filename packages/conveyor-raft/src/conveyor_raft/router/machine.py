"""`RouterStateMachine`: the routers' state as a conveyor-raft state machine.

Commands and snapshots have canonical encodings, and `apply_command` applies the commands. Outcomes
are encoded too, so a command that is retried in a session gets its original outcome.
"""

from __future__ import annotations

from conveyor_raft.machines.base import Entry
from conveyor_raft.router.apply import apply_command
from conveyor_raft.router.commands import RouterCommand
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.ownership import begin_generation
from conveyor_raft.router.results import decode_outcome, encode_outcome
from conveyor_raft.router.state import SNAPSHOT_VERSION, RouterState


class RouterStateMachine:
    """The state machine of Conveyor's routers.

    It applies a `RouterCommand` to a `RouterState` and returns an `Outcome`.
    """

    machine_name = "conveyor_raft.router"
    snapshot_version = SNAPSHOT_VERSION

    def __init__(self) -> None:
        self._state = RouterState()

    @classmethod
    def new(cls) -> RouterStateMachine:
        """Return an empty state machine."""
        return cls()

    @property
    def state(self) -> RouterState:
        """The replicated state. Do not modify it; it can change at any `await`."""
        return self._state

    def apply(self, entry: Entry[RouterCommand]) -> Outcome:
        """Apply one entry. `CommandRejected` leaves the state unchanged."""
        return apply_command(self._state, entry.command, Moment(entry.index, entry.timestamp_ms))

    def begin_generation(self, entry: Entry[int]) -> None:
        """Raise the data plane's fencing terms and the revisions after a restore."""
        moment = Moment(entry.index, entry.timestamp_ms)
        begin_generation(self._state, moment)
        self._state.commit(moment.index, moment.timestamp_ms)
        self._state.begin_history(moment.index)

    def snapshot(self) -> bytes:
        """Return the canonical encoding of the state. Equal states have equal bytes."""
        return self._state.to_bytes()

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot. An invalid snapshot leaves it unchanged."""
        self._state = RouterState.from_bytes(data)

    def encode_command(self, command: RouterCommand) -> bytes:
        """Encode a command for the log."""
        if not isinstance(command, RouterCommand) or type(command) is RouterCommand:
            raise ValueError(f"{command!r} is not a router command")
        return command.encode()

    def decode_command(self, data: bytes) -> RouterCommand:
        """Decode a command, or raise `UnknownCommand`."""
        return RouterCommand.decode(data)

    def encode_result(self, result: Outcome) -> bytes:
        """Encode an outcome for storage in a session."""
        return encode_outcome(result)

    def decode_result(self, data: bytes) -> Outcome:
        """Decode an outcome, or raise `UnknownResult`."""
        return decode_outcome(data)
