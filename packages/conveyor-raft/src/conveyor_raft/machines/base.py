"""The protocol that an application's state machine implements.

Raft replicates a sequence of byte strings, and the state machine gives them meaning. Every node
applies the same entries in the same order, so all nodes reach the same state if `apply` is
deterministic.

Snapshots are taken between two entries and restored as a whole. A small state is returned as
`bytes`. For a large state, see `machines.snapshotting`.

See Schneider, "Implementing fault-tolerant services using the state machine approach" (1990).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar, runtime_checkable

from conveyor_raft.machines.snapshotting import Captured

C = TypeVar("C")
"""The type of the commands."""
R_co = TypeVar("R_co", covariant=True)
"""The type of the results."""
S_co = TypeVar("S_co", covariant=True)
"""The type of the state that readers see."""


@dataclass(slots=True)
class Entry(Generic[C]):
    """A committed command.

    Attributes:
        index: The position in the log. It never decreases, even across a restore.
        term: The term in which the entry was created.
        timestamp_ms: The log time in milliseconds since the Unix epoch, assigned by the leader. It
            never decreases along the log, and it is the only clock that `apply` may use.
        command: The decoded command.
    """

    index: int
    term: int
    timestamp_ms: int
    command: C


class StateMachine(Protocol[C, R_co, S_co]):
    """A deterministic, synchronous state machine that runs on the node's event loop.

    `apply` must give the same result on every node. It must not read a clock (use
    `entry.timestamp_ms`), use randomness, perform I/O or iterate over sets of strings. The node
    owns the state machine once you have passed it to the constructor.

    ```python
    class Counter:
        state = 0

        def apply(self, entry: Entry[int]) -> int:
            self.state += entry.command
            return self.state

        def snapshot(self) -> bytes:
            return str(self.state).encode()

        def restore(self, data: bytes) -> None:
            self.state = int(data)
    ```

    The node also uses these optional members:

    * `command_type`, or `encode_command` and `decode_command`: the encoding of commands. Without
      them, commands must be plain values.
    * `encode_result` and `decode_result`: the encoding of results, which sessions store for
      retries. Without them, only plain values are stored.
    * `apply_batch`: applies many entries in one call. See `BatchStateMachine`.
    * `machine_name` and `snapshot_version`: the type and snapshot format that backups record, by
      default the class name and 1. A backup of another type or a newer version is rejected.
    * `close()`: called after the last entry when the node stops, to release resources.
    """

    def apply(self, entry: Entry[C]) -> R_co:
        """Apply a command to the state and return the result for the proposer.

        To reject the command, raise `CommandRejected` before you change anything. The proposer
        receives the exception and the node continues. Any other exception stops the node, because
        the other nodes may not have failed in the same way.
        """
        ...

    def snapshot(self) -> Captured:
        """Return the whole state as bytes, or a function that writes it to a file.

        The node calls this between two entries, and it must not change the state. For a large
        state, capture it cheaply here and return a function, which runs later in a thread.
        `machines.snapshotting` describes what that function may access.
        """
        ...

    def restore(self, data: bytes) -> None:
        """Replace the whole state with a snapshot from this or another node.

        If the machine defines `restore_from(file)`, the node calls that instead, in a thread.
        """
        ...

    @property
    def state(self) -> S_co:
        """The current state, which readers must not modify."""
        ...


@runtime_checkable
class BatchStateMachine(Protocol):
    """A state machine that applies several entries in one call."""

    def apply_batch(self, entries: Sequence[Entry[Any]]) -> Sequence[Any]:
        """Apply the entries in order and return a result or `CommandRejected` for each.

        Batch boundaries differ between nodes and must not affect the outcome. `apply` is still
        required, for example for session commands. Any exception stops the node.
        """
        ...
