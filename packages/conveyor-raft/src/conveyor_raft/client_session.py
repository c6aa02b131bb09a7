"""The client side of a session: sequence numbers, acknowledgements and retries.

A session makes `propose` safe to retry. Each command gets a sequence number, and
`machines.sessions` applies each number at most once, whichever node leads.

Invariants:

* A rejected attempt never hides an earlier attempt whose outcome is unknown, even one made by
  another process (see `told`).
* A number is acknowledged once the caller has its result or can no longer ask for it.
* The number of unacknowledged commands is bounded.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, Generic, NamedTuple, TypeVar

from conveyor_raft.errors import (
    Busy,
    CommandRejected,
    NotLeader,
    NotReady,
    RaftError,
    ResultNotKept,
    UnknownInSession,
    UnknownOutcome,
)
from conveyor_raft.machines.session_commands import (
    CloseSession,
    InSession,
    KeepSession,
    OpenSession,
)
from conveyor_raft.machines.sessions import TTL_MAX_MS, TTL_MIN_MS, UNANSWERED_MAX

C = TypeVar("C")
R = TypeVar("R")

_PAUSE_SECONDS = 0.02
_OPEN = (CommandRejected, UnknownOutcome)
"""After these errors the caller may retry with the same number, unless `_is_answer`."""

Propose = Callable[[Any, float], Awaitable[Any]]
"""A function that proposes a command on a node, with a timeout in seconds."""


class SessionToken(NamedTuple):
    """The data needed to resume a session on another node or in another process."""

    session_id: int
    next_number: int
    answered_through: int


class ClientSession(Generic[C, R]):
    """An open client session, created by `RaftNode.session`.

    ```python
    async with node.session() as session:
        number = session.number()
        try:
            await session.propose(command, number=number)
        except UnknownInSession:
            await session.propose(command, number=number)
    ```
    """

    def __init__(self, propose: Propose, token: SessionToken, timeout: float) -> None:
        self._propose = propose
        self._session_id = token.session_id
        self._next_number = self._first_own = token.next_number
        self._answered_through = token.answered_through
        self._answered: set[int] = set()
        self._unknown: dict[int, str] = {}
        """For each sequence number, the reason why its last attempt got no response."""
        self._timeout = timeout
        self._detached = False

    @property
    def session_id(self) -> int:
        """The cluster-wide ID of the session."""
        return self._session_id

    @property
    def detached(self) -> bool:
        """Whether `detach` was called."""
        return self._detached

    def number(self) -> int:
        """Allocate the next sequence number, to pass to `propose`."""
        number = self._next_number
        if number - self._answered_through > UNANSWERED_MAX:
            raise Busy(
                f"{UNANSWERED_MAX} commands of this session have no response; retry them with "
                "their numbers, or call give_up for those that you no longer need"
            )
        self._next_number += 1
        return number

    def give_up(self, number: int) -> None:
        """Declare that a number will not be retried, so that its result can be discarded."""
        self._unknown.pop(number, None)
        if number > self._answered_through:
            self._answered.add(number)
        while self._answered_through + 1 in self._answered:
            self._answered_through += 1
            self._answered.remove(self._answered_through)

    def detach(self) -> SessionToken:
        """Leave the session open and return a token for `RaftNode.session(resume=...)`.

        Do not use this object afterwards. Numbers that have no response yet remain valid in the
        resumed session.
        """
        self._detached = True
        return SessionToken(self._session_id, self._next_number, self._answered_through)

    async def keep_alive(self) -> None:
        """Reset the session's idle timer without proposing a command.

        Raises:
            SessionExpired: The session has already expired.
        """
        await self._propose(KeepSession(self._session_id), self._timeout)

    async def propose(
        self, command: C, *, number: int | None = None, timeout: float | None = None
    ) -> R:
        """Apply a command at most once and return its result, retrying until the timeout.

        Args:
            command: The command to apply.
            number: The sequence number, from `number()` or from the `UnknownInSession` of an
                earlier attempt. Defaults to a new number.
            timeout: The time to keep retrying in seconds. Defaults to
                `RaftConfig.propose_timeout_ms`.

        Raises:
            UnknownInSession: There was no response in time, or the leader changed. Retrying with
                the same number is safe.
            UnknownOutcome: The command may have taken effect, but the session has expired or no
                longer has the result. The subclass `ResultNotKept` means that it did take effect.
            RejectedError: The command had no effect.
            SessionExpired: The command had no effect, and the session accepts no more commands.
            CommandRejected: The state machine rejected the command.
        """
        fresh = number is None
        if number is None:
            number = self.number()
        now = asyncio.get_running_loop().time()
        deadline = now + (self._timeout if timeout is None else timeout)
        try:
            result = await self._until_known(command, number, deadline)
        except BaseException as error:
            if _is_answer(error) or (fresh and not isinstance(error, _OPEN)):
                self.give_up(number)  # The caller will not retry this number.
            raise
        self.give_up(number)
        return result

    async def _until_known(self, command: C, number: int, deadline: float) -> R:
        """Propose the command until it gets a response or retrying cannot help."""
        time = asyncio.get_running_loop().time
        while True:
            request = InSession(self._session_id, number, self._answered_through, command)
            try:
                result: R = await self._propose(request, max(0.0, deadline - time()))
            except asyncio.CancelledError:
                self._unknown[number] = "the caller was canceled before the response arrived"
                raise
            except RaftError as error:
                known = told(error, number, self._unanswered(number))
                if isinstance(error, UnknownOutcome):
                    self._unknown[number] = error.reason
                if not _may_pass(error) or time() + _PAUSE_SECONDS > deadline:
                    if known is error:
                        raise
                    raise known from error
            else:
                return result
            await asyncio.sleep(_PAUSE_SECONDS)

    def _unanswered(self, number: int) -> str:
        """Return why an earlier attempt got no response, or an empty string."""
        elsewhere = self._answered_through < number < self._first_own
        before = "the outcome of attempts made before the session was resumed is unknown"
        return self._unknown.get(number, before if elsewhere else "")


def told(error: RaftError, number: int, unanswered: str) -> RaftError:
    """Return the exception to raise for a command whose last attempt failed with `error`.

    `unanswered` is the reason why an earlier attempt with this number got no response, or an empty
    string. The returned exception reports that the command had no effect only if no attempt can
    have had one.
    """
    if isinstance(error, CommandRejected):
        if error.code == "result_not_kept":
            return ResultNotKept(error.message)
        if error.code == "session_answered":
            return UnknownOutcome(error.message)
        if error.code == "session_expired" and unanswered:
            return UnknownOutcome(
                f"{unanswered}; the session has since expired: check the state, then open a new "
                "session"
            )
        return error
    if isinstance(error, UnknownOutcome):
        return UnknownInSession(number, error.reason)
    return UnknownInSession(number, f"{unanswered}; {error}") if unanswered else error


def _is_answer(error: BaseException) -> bool:
    """Return whether the error is the command's final outcome."""
    if isinstance(error, CommandRejected):
        return error.code not in {"session_expired", "session_full"}
    return isinstance(error, ResultNotKept)


def _may_pass(error: RaftError) -> bool:
    """Return whether a retry on the same node may succeed shortly."""
    return isinstance(error, UnknownOutcome | Busy | NotReady) or (
        isinstance(error, NotLeader) and error.leader_id is None
    )


@asynccontextmanager
async def client_session(
    propose: Propose, ttl: float, resume: SessionToken | None, timeout: float
) -> AsyncIterator[ClientSession[Any, Any]]:
    """Open or resume a session, and close it on exit unless it was detached."""
    if not TTL_MIN_MS <= ttl * 1000 <= TTL_MAX_MS:
        seconds = f"{TTL_MIN_MS / 1000:g} to {TTL_MAX_MS // 1000} s"
        raise ValueError(f"ttl is {ttl:g} s, but must be in the range {seconds}")
    if resume is None:
        resume = SessionToken(await propose(OpenSession(int(ttl * 1000)), timeout), 1, 0)
    session: ClientSession[Any, Any] = ClientSession(propose, resume, timeout)
    try:
        yield session
    finally:
        if not session.detached:
            with suppress(RaftError):  # A session that is not closed expires.
                await propose(CloseSession(session.session_id), timeout)
