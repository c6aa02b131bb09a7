"""The exceptions of conveyor-raft, organized by what the caller should do next.

A caller that proposes a command needs to know whether the command can still take effect. There are
three outcomes:

* A result: the command was committed and applied.
* `RejectedError`: the command had no effect and never will, so retrying is safe. `NotLeader`
  carries the address to retry at.
* `UnknownOutcome`: the command was appended to the log, but this node does not know whether it will
  be committed. Retrying may apply it twice, so retry only idempotent commands or use a session.

`CommandRejected` is a deterministic rejection by the state machine. The command is committed on
every node but does not change the state.

`StorageError` and `FormationError` concern the node, not a command. They stop the node or prevent
it from starting, and their messages tell the operator what to do.

This module performs no I/O, so the core may import it.
"""

# The names describe outcomes, as in the specification, so they do not end in "Error".
# ruff: noqa: N818

from __future__ import annotations

from typing import Any, ClassVar


class RaftError(Exception):
    """The base class of all conveyor-raft exceptions."""

    retry_safe: ClassVar[bool] = False
    """True if retrying the command cannot apply it twice."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the message and attributes, whatever arguments the constructor takes."""
        return _remake, (type(self), self.args), self.__dict__


def _remake(kind: type[RaftError], args: tuple[object, ...]) -> RaftError:
    return kind.__new__(kind, *args)


class RejectedError(RaftError):
    """The command had no effect, because it was rejected before it was appended."""

    retry_safe: ClassVar[bool] = True


class ChangeRefused(RejectedError):
    """The membership change is not possible now. The message gives the reason."""


class InvalidChange(RejectedError):
    """The membership change is not valid for the current membership."""


class NotLeader(RejectedError):
    """This node is not the leader.

    Attributes:
        leader_id: The ID of the leader, or None if this node knows no leader.
        leader_raft_address: The leader's Raft address, if known.
        leader_client_address: The leader's `RaftConfig.client_address`, if known.
        term: This node's current term.
    """

    def __init__(
        self,
        leader_id: int | None = None,
        leader_raft_address: str | None = None,
        leader_client_address: str | None = None,
        term: int = 0,
    ) -> None:
        if leader_id is None:
            text = f"this node is not the leader and knows no leader in term {term}; retry shortly"
        else:
            where = leader_client_address or leader_raft_address or "an unknown address"
            text = (
                f"this node is not the leader; the leader of term {term} is node {leader_id} at "
                f"{where}"
            )
        super().__init__(text)
        self.leader_id = leader_id
        self.leader_raft_address = leader_raft_address
        self.leader_client_address = leader_client_address
        self.term = term


class TransferInProgress(NotLeader):
    """Leadership is being transferred. Retry shortly at the target, which is `leader_id`."""


class TransferFailed(RaftError):
    """The leadership transfer failed. `RaftNode.leader_id` gives the current leader."""

    retry_safe: ClassVar[bool] = True

    def __init__(self, reason: str) -> None:
        super().__init__(f"leadership was not transferred: {reason}")
        self.reason = reason


class ForkedProcess(RaftError, RuntimeError):
    """A forked child called a node that runs in its parent. The call had no effect."""


class ReadError(RaftError):
    """The read could not be served at the requested consistency. Retrying is safe."""

    retry_safe: ClassVar[bool] = True


class NoQuorum(ReadError):
    """A quorum did not confirm the leader in time. Retry, or use a local read."""


class LeaseUnavailable(ReadError):
    """The leader does not currently hold a lease."""


class TooStale(ReadError):
    """The node's state may be older than `max_staleness`. Wait, or read on another node."""


class Busy(RejectedError):
    """A queue is full. Retry after a delay."""


class PayloadTooLarge(RejectedError):
    """The encoded command exceeds `RaftConfig.max_payload_bytes`."""

    retry_safe: ClassVar[bool] = False

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"the encoded command has {size} bytes, but the limit is {limit}; propose a smaller "
            "command or raise RaftConfig.max_payload_bytes"
        )
        self.size = size
        self.limit = limit


class NotReady(RejectedError):
    """The node has not started, or its cluster has not formed yet. Retry later."""


class ShuttingDown(RejectedError):
    """The node is shutting down. Retry on another node."""


class CommandRejected(RaftError):
    """The state machine rejected the command, which is committed but changed nothing.

    Raise it from `StateMachine.apply` before you modify the state.

    Attributes:
        code: A stable identifier that programs can match.
        message: A description for people.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


class SessionExpired(CommandRejected):
    """The session has expired or never existed, so the command was not applied.

    Earlier commands of the session that got no response may have taken effect, and their outcome
    can no longer be retrieved. Check the state, then open a new session.
    """

    def __init__(self, session_id: int) -> None:
        super().__init__(
            "session_expired",
            f"session {session_id} has expired or was closed, so the command was not applied; "
            "earlier commands without a response may have taken effect: check the state, then "
            "open a new session",
        )
        self.session_id = session_id


class UnknownOutcome(RaftError):
    """The command may or may not be committed. Check the state before you retry."""

    def __init__(self, reason: str, index: int | None = None, term: int | None = None) -> None:
        where = "" if index is None else f" (index {index}, term {term})"
        super().__init__(f"the outcome is unknown{where}: {reason}")
        self.reason = reason
        self.index = index
        self.term = term


class UnknownInSession(UnknownOutcome):
    """The outcome of a session command is unknown. Retry it with the same `number`."""

    retry_safe: ClassVar[bool] = True

    def __init__(self, number: int, reason: str) -> None:
        super().__init__(
            f"{reason} (retry with number {number} in the same session, here or on the leader; "
            "the command is applied at most once)"
        )
        self.number = number


class ResultNotKept(UnknownOutcome):
    """The command was applied exactly once, but its result is no longer available."""


class InvariantViolation(RaftError):
    """An invariant of the algorithm was violated. The node stops to protect the data."""


class NodeStopped(RaftError):
    """The node stopped because of an error, which is chained and summarized in `reason`."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the node has stopped: {reason}")
        self.reason = reason


class ListenError(RaftError):
    """The node cannot bind its listen address."""


class TlsError(RaftError):
    """The node's certificate, private key or CA file cannot be used."""


class FormationError(RaftError):
    """The node cannot form or join a cluster with the given peers."""


class Unreachable(RaftError):
    """A remote node did not respond, or the address does not belong to a Raft node."""

    retry_safe: ClassVar[bool] = True


class BackupError(RaftError):
    """A backup could not be created, stored or restored. The state is unchanged."""

    retry_safe: ClassVar[bool] = True


class BackupNotFound(BackupError):
    """The backup does not exist on this node."""


class BackupDamaged(BackupError):
    """The file is not a backup, or is truncated or corrupt."""


class BackupUnsuitable(BackupError):
    """The backup is intact but cannot be restored into this cluster."""


class BackupFailed(BackupError):
    """The backup could not be written because of a full disk or an I/O error."""


class StorageError(RaftError):
    """The node's storage cannot be used or can no longer be trusted."""


class Missing(StorageError):
    """The data directory or backup file does not exist."""


class Locked(StorageError):
    """Another process is using the data directory."""


class WrongIdentity(StorageError):
    """The data directory belongs to another node or another cluster."""


class Corrupt(StorageError):
    """The stored data is corrupt, or is missing data that the node has acknowledged."""


class Failed(StorageError):
    """A write or flush failed, so the contents of the storage can no longer be trusted."""


class DiskFull(StorageError):
    """The disk is full. The write had no effect, no data is lost, and it can be retried."""
