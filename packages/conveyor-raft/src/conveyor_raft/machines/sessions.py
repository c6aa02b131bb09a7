"""Client sessions, which apply a command at most once however often it is proposed.

After `UnknownOutcome`, a client does not know whether its command took effect. In a session it
proposes the command again with the same sequence number and gets the result of the single
application.

`SessionLayer` is a `StateMachine` that wraps another one, so deduplication happens in log order and
identically on all nodes. `RaftNode` adds the layer automatically.

Invariants:

* A session's ID is the index of the entry that opened it, so IDs are never reused.
* Each command carries its session, its number, and the number up to which the client has all
  responses. Later results are kept and earlier ones are discarded. A command whose result was
  discarded is rejected, never applied again.
* A rejection by the state machine is stored like any other result.
* Sessions expire by log time only, so they expire at the same entry on every node. A command in an
  expired session is rejected with `SessionExpired`.
* The session table is part of every snapshot, and equal tables have equal bytes.
* The number of sessions and of results per session is bounded. Excess commands are rejected.

See Ongaro, "Consensus: Bridging Theory and Practice" (2014), §6.3, and dragonboat's sessions.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import repeat
from typing import Any, BinaryIO, Generic, NamedTuple, Protocol, TypeVar

from conveyor_raft.core.frames import Frame
from conveyor_raft.errors import CommandRejected, SessionExpired
from conveyor_raft.machines.base import BatchStateMachine, Entry, StateMachine
from conveyor_raft.machines.codecs import command_codec
from conveyor_raft.machines.generations import (
    INDEX_GAP,
    BeginGeneration,
    FinishRestore,
    GenerationAware,
    Generations,
)
from conveyor_raft.machines.results import PlainResults, ResultCodec
from conveyor_raft.machines.session_commands import (
    OWN_COMMANDS,
    PLAIN_TAG,
    CloseSession,
    InSession,
    KeepSession,
    OpenSession,
    SessionCodec,
)
from conveyor_raft.machines.snapshotting import (
    Captured,
    SnapshotWriter,
    restore_bytes,
    restorer,
    snapshot_bytes,
    write_snapshot,
)

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

SESSIONS_MAX = 10_000
UNANSWERED_MAX = 1_000
"""The maximum number of unacknowledged results that one session stores."""
TTL_MIN_MS = 100
TTL_MAX_MS = 24 * 3_600_000

_VERSION = 2
_WITHOUT_GENERATIONS = 1
_HEAD = struct.Struct("<HQI")
HEAD_BYTES = 64
"""The length of a snapshot prefix that is enough to read its generation."""
_SESSION = struct.Struct("<QQQQI")
_RESULT = struct.Struct("<QBI")
_VALUE, _REFUSAL, _NOT_KEPT = range(3)


class Answer(Protocol):
    """A receiver for the result of a command, such as an `asyncio.Future`."""

    def done(self) -> bool:
        """Return whether the caller has stopped waiting."""
        ...

    def set_result(self, result: Any, /) -> None:
        """Deliver the result."""
        ...

    def set_exception(self, exception: Exception, /) -> None:
        """Deliver a rejection."""
        ...


class StateHead(NamedTuple):
    """The header of a snapshot: the log time, the generation and the index shift."""

    timestamp_ms: int
    generation: int
    shift: int


@dataclass(slots=True)
class _Session:
    ttl_ms: int
    expires_ms: int
    answered_through: int = 0
    results: dict[int, tuple[int, bytes]] = field(default_factory=dict)


class SessionLayer(Generic[C, R, S]):
    """Adds sessions to a `StateMachine`. The limits must be the same on every node."""

    def __init__(
        self,
        inner: StateMachine[C, R, S],
        *,
        sessions_max: int = SESSIONS_MAX,
        unanswered_max: int = UNANSWERED_MAX,
    ) -> None:
        self.inner = inner
        self.apply_batch: Callable[[Sequence[Entry[Any]]], list[Any]] | None = None
        """Applies entries in batches. None if the wrapped machine has no `apply_batch`."""
        if isinstance(inner, BatchStateMachine):
            self.apply_batch = self._apply_batch
        self._codec: ResultCodec = inner if isinstance(inner, ResultCodec) else PlainResults()
        plain = command_codec(inner)
        self._decode_plain = plain.decode_command
        codec = SessionCodec(plain)
        self.encode_command = codec.encode_command
        self.encode_commands = codec.encode_commands
        self.decode_command = codec.decode_command
        self._sessions_max = sessions_max
        self._unanswered_max = unanswered_max
        self._sessions: dict[int, _Session] = {}
        self._sweep_at = 16
        self._now_ms = 0
        self._generations = Generations()
        self.reached = 0
        """The index at which `apply_frame` stopped."""

    def __len__(self) -> int:
        """Return the number of live sessions."""
        return sum(one.expires_ms > self._now_ms for one in self._sessions.values())

    @property
    def unanswered(self) -> int:
        """The largest number of results that any session stores for retries."""
        return max((len(one.results) for one in self._sessions.values()), default=0)

    @property
    def state(self) -> S:
        """The state of the wrapped machine."""
        return self.inner.state

    def close(self) -> None:
        """Call the wrapped machine's `close`, if it has one."""
        close = getattr(self.inner, "close", None)
        if close is not None:
            close()

    @property
    def generation(self) -> int:
        """The generation of the state, starting at 1."""
        return self._generations.number

    @property
    def shift(self) -> int:
        """The offset from the log index of the index that the wrapped machine sees."""
        return self._generations.shift

    def follow(self, generation: int, shift: int) -> None:
        """Adopt the generation and shift of a state that lives in another process."""
        self._generations.number, self._generations.shift = generation, shift

    # ------------------------------------------------------------------ commands

    def apply(self, entry: Entry[Any]) -> Any:
        """Apply a command. A session command that was already applied returns its result."""
        self._now_ms = entry.timestamp_ms
        entry.index += self._generations.shift
        command = entry.command
        if command.__class__ not in OWN_COMMANDS:
            return self.inner.apply(entry)
        if isinstance(command, InSession):
            return self._apply_once(entry, command)
        if isinstance(command, OpenSession):
            return self._open(entry.index, command.ttl_ms)
        if isinstance(command, KeepSession):
            session = self._session(command.session_id)
            session.expires_ms = self._now_ms + session.ttl_ms
            return None
        if isinstance(command, CloseSession):
            self._sessions.pop(command.session_id, None)
            return None
        return self._apply_generation(entry, command)

    def apply_frame(
        self, frame: Frame, futures: Sequence[Answer | None] | None
    ) -> Generator[int, int, None]:
        """Decode and apply the commands of a frame, and complete their futures.

        This is equivalent to calling `apply` for each command, with a fast path for commands
        outside sessions. The generator yields the index of the first entry once it is applied.
        After that, the caller sends the number of entries to apply before the next yield. `reached`
        is set to the current index on exit, even after an exception.

        Raises:
            ValueError: The number of futures differs from the number of entries.
        """
        data, start, index = frame.data, frame.body_start, int(frame.first_index)
        term, timestamp_ms, generations = frame.term, frame.timestamp_ms, self._generations
        self._now_ms, shift = timestamp_ms, generations.shift
        apply, decode = self.inner.apply, self._decode_plain
        new: Callable[[type[Entry[Any]]], Entry[Any]] = object.__new__
        result: Any
        pause = index
        waiting = repeat(None) if futures is None else futures
        try:
            for length, future in zip(frame.lengths(), waiting, strict=futures is not None):
                end = start + length
                try:
                    if length and data[start] == PLAIN_TAG:
                        entry = new(Entry)  # Calling `Entry` takes more than twice as long.
                        entry.command = decode(data[start + 1 : end])
                        entry.index = index + shift
                        entry.term = term
                        entry.timestamp_ms = timestamp_ms
                        result = apply(entry)
                    else:
                        command = self.decode_command(data[start:end])
                        result = self.apply(Entry(index, term, timestamp_ms, command))
                        shift = generations.shift
                except CommandRejected as refusal:
                    shift = generations.shift
                    if future is not None and not future.done():
                        future.set_exception(refusal)
                else:
                    if future is not None and not future.done():
                        future.set_result(result)
                if index == pause:
                    pause += yield index
                start = end
                index += 1
        finally:
            self.reached = index

    def _apply_generation(self, entry: Entry[Any], command: Any) -> int | None:
        """Apply a restore command, or begin a generation with the current state."""
        generations = self._generations
        if not isinstance(command, FinishRestore | BeginGeneration):
            return generations.prepare(entry.index, self._now_ms, command)
        if isinstance(command, FinishRestore):
            begin, data = generations.content(command.restore_id)
            self._replace_inner(data)
            past, gap = begin.visible_index, INDEX_GAP if begin.foreign else 0
        else:
            past, gap = entry.index, command.gap
        self._sessions = {}
        number = generations.enter(entry.index, past=past, gap=gap)
        if isinstance(self.inner, GenerationAware):
            index = entry.index + generations.gained
            self.inner.begin_generation(Entry(index, entry.term, self._now_ms, number))
        return number

    def _replace_inner(self, data: bytes) -> None:
        """Restore the wrapped machine from a snapshot of this layer, rolling back on failure."""
        before = snapshot_bytes(self.inner.snapshot())
        try:
            file = io.BytesIO(data)
            _read_head(file)
            restore_bytes(self.inner, file.read())
        except Exception as error:
            restore_bytes(self.inner, before)
            raise CommandRejected(
                "restore_failed",
                f"the state machine cannot restore the state: {type(error).__name__}: {error}",
            ) from error

    def _apply_batch(self, entries: Sequence[Entry[Any]]) -> list[Any]:
        """Apply runs of non-session commands as batches, and other commands one by one."""
        outcomes: list[Any] = []
        start = 0
        for at, entry in enumerate(entries):
            if entry.command.__class__ in OWN_COMMANDS:
                outcomes += self._apply_run(entries[start:at])
                start = at + 1
                try:
                    outcomes.append(self.apply(entry))
                except CommandRejected as refusal:
                    outcomes.append(refusal)
        outcomes += self._apply_run(entries[start:])
        return outcomes

    def _apply_run(self, entries: Sequence[Entry[Any]]) -> Sequence[Any]:
        if not entries:
            return ()
        assert isinstance(self.inner, BatchStateMachine)
        self._now_ms = entries[-1].timestamp_ms
        if shift := self._generations.shift:
            for entry in entries:
                entry.index += shift
        outcomes = self.inner.apply_batch(entries)
        if len(outcomes) != len(entries):
            raise ValueError(
                f"apply_batch returned {len(outcomes)} results for {len(entries)} entries"
            )
        return outcomes

    def _open(self, index: int, ttl_ms: int) -> int:
        if not TTL_MIN_MS <= ttl_ms <= TTL_MAX_MS:
            raise CommandRejected(
                "session_ttl",
                f"the session TTL is {ttl_ms} ms, but must be from {TTL_MIN_MS} to {TTL_MAX_MS} ms",
            )
        if len(self._sessions) >= min(self._sweep_at, self._sessions_max):
            self._sweep()
        if len(self._sessions) >= self._sessions_max:
            raise CommandRejected(
                "too_many_sessions",
                f"{self._sessions_max} sessions are open; close some, or wait until they expire",
            )
        self._sessions[index] = _Session(ttl_ms, self._now_ms + ttl_ms)
        return index

    def _session(self, session_id: int) -> _Session:
        session = self._sessions.get(session_id)
        if session is None or session.expires_ms <= self._now_ms:
            raise SessionExpired(session_id)
        return session

    def _apply_once(self, entry: Entry[Any], command: InSession) -> Any:
        session = self._session(command.session_id)
        session.expires_ms = self._now_ms + session.ttl_ms
        number, results = command.number, session.results
        if command.answered_through > session.answered_through:
            session.answered_through = command.answered_through
            for old in [one for one in results if one <= command.answered_through]:
                del results[old]
        if number <= session.answered_through:
            raise CommandRejected(
                "session_answered",
                f"the client has already acknowledged the result of command {number} of session "
                f"{command.session_id}; the command is not applied again",
            )
        kept = results.get(number)
        if kept is not None:
            return self._answer_again(command, *kept)
        if len(results) >= self._unanswered_max:
            raise CommandRejected(
                "session_full",
                f"session {command.session_id} has {len(results)} unacknowledged results; the "
                "client must acknowledge them before it sends more commands",
            )
        inner = Entry(entry.index, entry.term, entry.timestamp_ms, command.command)
        try:
            result = self.inner.apply(inner)
        except CommandRejected as refusal:
            words = PlainResults().encode_result((_text(refusal.code), _text(refusal.message)))
            results[number] = _REFUSAL, words
            raise
        try:
            results[number] = _VALUE, self._codec.encode_result(result)
        except (MemoryError, RecursionError):
            raise  # Other nodes may have stored the result, so continuing could diverge.
        except Exception:
            results[number] = _NOT_KEPT, b""
        return result

    def _answer_again(self, command: InSession, kind: int, data: bytes) -> Any:
        if kind == _REFUSAL:
            raise CommandRejected(*PlainResults().decode_result(data))
        reason = "is not a plain value and was not stored"
        if kind == _VALUE:
            try:
                return self._codec.decode_result(data)
            except Exception as error:
                reason = f"cannot be decoded ({type(error).__name__}: {error})"
        raise CommandRejected(
            "result_not_kept",
            f"command {command.number} of session {command.session_id} was applied once, but its "
            f"result {reason}; define encode_result and decode_result for it on the state machine",
        )

    def _sweep(self) -> None:
        """Delete expired sessions. This is not observable, because they are never used."""
        now_ms = self._now_ms
        self._sessions = {
            session_id: one for session_id, one in self._sessions.items() if one.expires_ms > now_ms
        }
        self._sweep_at = 2 * len(self._sessions) + 16

    # ------------------------------------------------------------------ snapshots

    def snapshot(self) -> Captured:
        """Capture the sessions, sorted by ID, and the wrapped machine's snapshot."""
        self._sweep()
        parts = [_HEAD.pack(_VERSION, self._now_ms, len(self._sessions))]
        parts.append(self._generations.encode(self._now_ms))
        for session_id, one in sorted(self._sessions.items()):
            parts.append(
                _SESSION.pack(
                    session_id, one.ttl_ms, one.expires_ms, one.answered_through, len(one.results)
                )
            )
            for number, (kind, data) in sorted(one.results.items()):
                parts += (_RESULT.pack(number, kind, len(data)), data)
        table, inner = b"".join(parts), self.inner.snapshot()
        if not callable(inner):
            return table + inner

        def write(file: BinaryIO) -> None:
            file.write(table)
            write_snapshot(inner, file)

        return write

    def restore(self, data: bytes) -> None:
        """Replace all sessions and the state of the wrapped machine."""
        file = io.BytesIO(data)
        head = _read_head(file)
        restore_bytes(self.inner, file.read())
        self._now_ms, self._generations, self._sessions = head

    @property
    def restore_from(self) -> SnapshotWriter | None:
        """A function that restores from a file, or None if the wrapped machine has none."""
        restore_inner = restorer(self.inner)
        return None if restore_inner is None else partial(self._restore_from, restore_inner)

    def _restore_from(self, restore_inner: SnapshotWriter, file: BinaryIO) -> None:
        head = _read_head(file)
        restore_inner(file)
        self._now_ms, self._generations, self._sessions = head


def _text(said: object) -> str:
    """Convert a rejection's code or message to a string that can be encoded as UTF-8."""
    return str(said).encode(errors="backslashreplace").decode()


def describe_state(data: bytes) -> StateHead:
    """Parse the first `HEAD_BYTES` of a `SessionLayer` snapshot.

    Raises:
        ValueError: The data is not a snapshot, or has a newer format.
    """
    now_ms, _, generations = _unpack_head(io.BytesIO(data), whole=False)
    return StateHead(now_ms, generations.number, generations.shift)


def _unpack_head(file: BinaryIO, *, whole: bool) -> tuple[int, int, Generations]:
    """Read the log time, the number of sessions and the generation data."""
    head = file.read(_HEAD.size)
    version = int.from_bytes(head[:2], "little")
    if version not in {_VERSION, _WITHOUT_GENERATIONS} or len(head) < _HEAD.size:
        raise ValueError(
            f"the session data has version {version}, but this release supports {_VERSION}; run "
            "the release that wrote it"
        )
    _, now_ms, count = _HEAD.unpack(head)
    if version == _WITHOUT_GENERATIONS:
        return now_ms, count, Generations()
    return now_ms, count, Generations.read(file, whole=whole)


def _read_head(file: BinaryIO) -> tuple[int, Generations, dict[int, _Session]]:
    """Read the log time, the generation data and the sessions from a snapshot."""
    now_ms, count, generations = _unpack_head(file, whole=True)
    sessions = {}
    for _ in range(count):
        session_id, ttl_ms, expires_ms, answered, kept = _SESSION.unpack(file.read(_SESSION.size))
        results = {}
        for _ in range(kept):
            number, kind, length = _RESULT.unpack(file.read(_RESULT.size))
            results[number] = kind, file.read(length)
        sessions[session_id] = _Session(ttl_ms, expires_ms, answered, results)
    return now_ms, generations, sessions
