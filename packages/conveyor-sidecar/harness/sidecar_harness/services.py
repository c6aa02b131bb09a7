"""Simulated sources, transforms and sinks, which may misbehave.

Each sidecar has a service host that crashes independently of it. A call in flight during a crash
may have taken effect without the caller's knowledge.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sdk.carrier.frame import Frame, read_u64, write_u64
from conveyor_sidecar.core.effects import (
    CallService,
    GrantSourceCredit,
    OpenPartition,
    OpenSource,
)
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Event,
    Failure,
    FailureKind,
    Outputs,
    Oversize,
    SourceBatchRead,
    SourceFailed,
    SourceFinished,
    SourceOpened,
    SourcePartitionFailed,
    SourceRevoked,
    SourceSkipped,
)
from conveyor_sidecar.core.table import InstanceKey
from sidecar_harness.ledger import Ledger
from sidecar_harness.records import (
    Fate,
    SimStage,
    checksum,
    encode,
    event_time_us,
    fate,
    is_large,
    key_of,
    names_of,
    outputs_of,
    route_of,
    source_name,
)
from sidecar_harness.scenario import Scenario
from sidecar_harness.world import World

ADVANCED = b"+"
"""Follows an opaque position that the source has reached without a record."""

Report = Callable[[Event], None]
OpenStream = Callable[[OpenSource, Report, bool], "SourceStream"]


class SourceStream:
    """One stream of a simulated source."""

    def __init__(
        self, world: World, ledger: Ledger, opened: OpenSource, report: Report, faulty: bool
    ) -> None:
        self.source = opened.source
        self.stream = opened.stream
        self.alive = True
        self._world = world
        self._ledger = ledger
        self._scenario = ledger.scenario
        self._report = report
        self._faulty = faulty
        self._next: dict[str, int] = {}
        self._sent_records = self._sent_bytes = 0
        self._records_limit = self._bytes_limit = 0
        self._busy = False

    def open_partition(self, effect: OpenPartition) -> None:
        """Read a partition from a position."""
        self._next[effect.partition] = self._index(effect)
        self.wake()

    def revoke(self, partition: str) -> None:
        """Stop reading a partition."""
        self._next.pop(partition, None)
        self._say(SourceRevoked(self.source, self.stream, partition))

    def grant(self, effect: GrantSourceCredit) -> None:
        """Grant more credit."""
        self._records_limit = max(self._records_limit, effect.records_limit)
        self._bytes_limit = max(self._bytes_limit, effect.bytes_limit)
        self.wake()

    def wake(self) -> None:
        """Send the next batch soon, if there is something to send."""
        if self._busy or not self.alive or not self._next:
            return
        self._busy = True
        wait = self._world.chance.randint(0, self._scenario.pace_ms)
        self._world.after(wait, self._send)

    def _index(self, effect: OpenPartition) -> int:
        return (
            0 if effect.from_start else position_index(effect.resume, self._scenario.stable_offsets)
        )

    def _send(self) -> None:
        self._busy = False
        if not self.alive or not self._next:
            return
        may = self._sent_records < self._records_limit and self._sent_bytes < self._bytes_limit
        if not may:
            return
        partition = self._world.chance.choice(sorted(self._next))
        if not self._misbehaves(partition):
            self._send_from(partition)

    def _send_from(self, partition: str) -> None:
        first = self._next[partition]
        end = self._batch_end(partition, first)
        if first >= self._scenario.records:
            del self._next[partition]
            self._advance(partition, first)
            self._say(SourceFinished(self.source, self.stream, partition))
        else:
            self._emit(partition, first, end)
            self._next[partition] = end
            for _ in range(end % 3):
                self._advance(partition, end)
        self.wake()

    def _advance(self, partition: str, index: int) -> None:
        """Move the position up to the record of this index, if the source is of that kind."""
        if not self._scenario.advances:
            return
        stable = self._scenario.stable_offsets
        offset, position = 3 * index if stable else None, position_of(index, stable)
        position += b"" if stable else ADVANCED
        self._say(SourceSkipped(self.source, self.stream, partition, offset, position))

    def _batch_end(self, partition: str, first: int) -> int:
        size = self._world.chance.randint(1, self._scenario.batch_records)
        return min(self._scenario.records, first + size)

    def _emit(self, partition: str, first: int, end: int) -> None:
        names = [source_name(partition, index) for index in range(first, end)]
        fitting = [name for name in names if not is_large(name)]
        oversize: list[Oversize] = []
        before = 0
        for name in names:
            if is_large(name):
                oversize.append(Oversize(before, 10**9, name.encode()))
            else:
                before += 1
        body, lengths = encode(fitting)
        places = [i for i, n in zip(range(first, end), names, strict=True) if not is_large(n)]
        large = [i for i, n in zip(range(first, end), names, strict=True) if is_large(n)]
        stable = self._scenario.stable_offsets
        self._sent_records += len(names)
        self._sent_bytes += len(body)
        self._ledger.emitted(partition, end)
        self._say(
            SourceBatchRead(
                self.source,
                self.stream,
                partition,
                body,
                lengths,
                position_of(end, self._scenario.stable_offsets),
                offsets=write_u64([3 * index for index in places]) if stable else b"",
                oversize=tuple(oversize),
                oversize_offsets=tuple([3 * index for index in large]) if stable else (),
                key_hashes=write_u64([key_of(name) for name in fitting]),
                event_time_us=event_time_us(fitting[-1]) if fitting else None,
            )
        )

    def _misbehaves(self, partition: str) -> bool:
        if not self._faulty or not self._world.odds(0.08):
            return False
        choice = self._world.chance.randrange(3)
        if choice == 0:
            self.alive = False
            self._report(SourceFailed(self.source, self.stream, "the stream broke"))
        elif choice == 1:
            del self._next[partition]
            kind = self._world.chance.choice((FailureKind.RETRY, FailureKind.BUSY))
            self._say(SourcePartitionFailed(self.source, self.stream, partition, kind, "not now"))
            self.wake()
        else:
            # Send unrequested or repeated records.
            body, lengths = encode(["stray"])
            self._say(
                SourceBatchRead(self.source, self.stream, "p9", body, lengths, b"", write_u64([0]))
            )
            self.wake()
        return True

    def _say(self, event: Event) -> None:
        if self.alive:
            self._report(event)


class ServiceHost:
    """The services of one sidecar.

    Args:
        world: The clock.
        ledger: Receives their effects.
    """

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._ledger = ledger
        self._scenario: Scenario = ledger.scenario
        self.flaky = "flaky" in self._scenario.faults
        self.up = True
        self.generation = 0
        self.on_killed: Callable[[], None] = self.die
        self.open_stream: OpenStream = self._open_read
        self._calls: dict[tuple[Report, int], tuple[CallService, Report]] = {}
        self._streams: dict[tuple[InstanceKey, int], SourceStream] = {}

    def die(self) -> None:
        """Crash all services of the host and notify their callers."""
        self.up = False
        self.generation += 1
        self._ledger.service_died()
        for call, report in self._calls.values():
            if self._world.odds(0.5):
                self._answer(call)
            report(CallFailed(call.call_id, CallFailureKind.LOST, "the service died"))
        self._calls.clear()
        for stream in self._streams.values():
            stream.alive = False
        self._streams.clear()

    def forget(self) -> None:
        """Close the streams of a dead sidecar. Its calls keep running."""
        for stream in self._streams.values():
            stream.alive = False
        self._streams.clear()

    def stream(self, source: InstanceKey, number: int) -> SourceStream | None:
        """A source stream that is open."""
        return self._streams.get((source, number))

    def open_source(self, effect: OpenSource, report: Report) -> None:
        """Open a stream to the source."""
        if not self.up:
            report(SourceFailed(effect.source, effect.stream, "nobody listens"))
            return
        faulty = "source-failure" in self._scenario.faults and self.flaky_now
        self._streams[effect.source, effect.stream] = self.open_stream(effect, report, faulty)
        report(SourceOpened(effect.source, effect.stream))

    def _open_read(self, effect: OpenSource, report: Report, faulty: bool) -> SourceStream:
        return SourceStream(self._world, self._ledger, effect, report, faulty)

    @property
    def flaky_now(self) -> bool:
        """Whether the services currently misbehave."""
        return self._world.now_ms < self._scenario.storm_ms

    def close_source(self, source: InstanceKey, number: int) -> None:
        """Close a stream."""
        stream = self._streams.pop((source, number), None)
        if stream is not None:
            stream.alive = False

    def call(self, effect: CallService, report: Report) -> None:
        """Respond to a call after a delay."""
        if not self.up:
            kind = CallFailureKind.UNREACHABLE
            report(CallFailed(effect.call_id, kind, "nobody listens"))
            return
        self._ledger.delivered(effect.frame)
        if self.flaky_now and effect.instance.stage == self._scenario.stuck:
            report(CallFailed(effect.call_id, CallFailureKind.BUSY, "its destination is down"))
            return
        key = (report, effect.call_id)
        self._calls[key] = (effect, report)
        generation = self.generation
        work_ms = self._scenario.record_ms * effect.frame.count
        wait = work_ms + self._world.chance.randint(0, self._scenario.service_ms)
        trouble = self._world.chance.random() if self.flaky and self.flaky_now else 1.0
        if trouble < 0.03:
            return  # The call hangs.
        if trouble < 0.06:
            wait += 3 * effect.timeout_ms

        def answer() -> None:
            if generation != self.generation or self._calls.pop(key, None) is None:
                return
            if self._scenario.is_broken(*effect.instance[1:], self._world.now_ms):
                report(_broken(effect))
            elif 0.06 <= trouble < 0.2:
                self._ledger.fault()
                report(self._trouble(effect, trouble))
            elif self._kills(effect):
                self._calls[key] = (effect, report)
                self.on_killed()
            else:
                report(self._answer(effect))

        self._world.after(wait, answer)

    def cancel(self, report: Report, call_id: int) -> None:
        """Cancel a call, which may already have taken effect."""
        found = self._calls.pop((report, call_id), None)
        if found is not None:
            self._ledger.fault()
            if self._world.odds(0.5):
                self._answer(found[0])

    def _kills(self, call: CallService) -> bool:
        stage = self._scenario.stages[call.instance.stage]
        return any(fate(stage, name) is Fate.KILLER for name in names_of(call.frame))

    def _answer(self, call: CallService) -> Event:
        """Process a call and respond."""
        stage = self._scenario.stages[call.instance.stage]
        names = names_of(call.frame)
        fates = [fate(stage, name) for name in names]
        if Fate.KILLER in fates:  # The service crashes before any effect.
            return CallFailed(call.call_id, CallFailureKind.LOST, "the service died")
        failures = [
            Failure(
                place,
                FailureKind.REJECT if end is Fate.REJECTED else FailureKind.RETRY,
                f"record {end.value}",
            )
            for place, end in enumerate(fates)
            if end is not Fate.FINE
        ]
        if len(names) > 1 and Fate.NEVER_READY in fates and _raises(stage):
            everybody = range(len(names))
            failures = [Failure(i, FailureKind.RETRY, "raised", shared=True) for i in everybody]
        elif self.flaky and self.flaky_now:
            failures = self._fail_some(names, failures)
        elif self.flaky_now and self._scenario.calm:  # Frames are then acknowledged in parts.
            busy = [place for place in range(len(names)) if self._world.odds(0.3)]
            failures += [Failure(place, FailureKind.BUSY, "later", "", 50) for place in busy]
        failures += self._ledger.row_failures(call, {failure.index for failure in failures})
        if stage.kind == "sink":
            failures += _held_back(call.frame, failures)
        failed = {failure.index for failure in failures}
        if stage.kind == "sink":
            lineage = call.frame.lineage()
            if self._scenario.stable_offsets:
                written = [place for place in range(len(names)) if place not in failed]
                self._ledger.tables.write(call, names, written)
            for place, name in enumerate(names):
                if place not in failed:
                    mark = lineage[16 * place : 16 * place + 16]
                    origin = call.frame.origins[call.frame.origin_indexes[place]]
                    self._ledger.wrote(stage.name, name, mark, redriven=bool(origin.replay_id))
            return CallFinished(call.call_id, None, tuple(failures))
        ended: set[int] = set()
        if self._scenario.stable_offsets:
            handled = [place for place in range(len(names)) if place not in failed]
            ended = self._ledger.tables.handle(call, handled)
        outputs = _outputs(stage, names, failed | ended)
        return CallFinished(call.call_id, outputs, tuple(failures))

    def _fail_some(self, names: list[str], failures: list[Failure]) -> list[Failure]:
        failed = {failure.index for failure in failures}
        kinds = (FailureKind.RETRY, FailureKind.BUSY)
        for place in range(len(names)):
            if place not in failed and self._world.odds(0.05):
                kind = self._world.chance.choice(kinds)
                failures.append(Failure(place, kind, "not now", "", 20))
        self._world.chance.shuffle(failures)
        return failures

    def _trouble(self, call: CallService, trouble: float) -> Event:
        """Return a failure or an invalid response."""
        count = call.frame.count
        number = call.call_id
        if trouble < 0.09:
            return CallFailed(number, CallFailureKind.BUSY, "too busy", "", 30)
        if trouble < 0.12:
            return CallFailed(number, CallFailureKind.ERROR, "internal error")
        if trouble < 0.14:
            return CallFailed(number, CallFailureKind.GARBAGE, "not a message")
        failure = Failure(count, FailureKind.RETRY, "of nobody")
        if trouble < 0.16 or self._scenario.stages[call.instance.stage].kind == "sink":
            return CallFinished(number, Outputs(b"", b"", ()), (failure,))
        body, lengths = encode(["stray"])
        return CallFinished(number, Outputs(body, lengths, (count,)), ())


def _broken(call: CallService) -> Event:
    """A broken instance fails each record, the whole batch, or the call itself."""
    how = checksum(call.instance.stage, f"broken {call.frame.origins[0].partition}") % 3
    if how == 0:
        return CallFailed(call.call_id, CallFailureKind.ERROR, "no database")
    places = range(call.frame.count)
    failures = [Failure(i, FailureKind.RETRY, "no database", shared=how == 1) for i in places]
    return CallFinished(call.call_id, Outputs(b"", b"", ()), tuple(failures))


def _raises(stage: SimStage) -> bool:
    """Return whether a batch handler fails entirely because of one record."""
    return checksum(stage.name, "raises") % 2 == 0


def _held_back(frame: Frame, failures: list[Failure]) -> list[Failure]:
    """Hold back the records that follow an unwritten one in its ordering group."""
    turns = frame.key_hashes or ()
    failed = {failure.index: failure.kind for failure in failures}
    held: set[int] = set()
    later: list[Failure] = []
    for place, turn in enumerate(turns):
        if place in failed:
            if failed[place] is not FailureKind.REJECT:
                held.add(turn)
        elif turn in held:
            later.append(Failure(place, FailureKind.BUSY, "after an earlier one"))
    return later


def _outputs(stage: SimStage, names: list[str], failed: set[int]) -> Outputs:
    made: list[str] = []
    parents: list[int] = []
    for place, name in enumerate(names):
        if place in failed:
            continue
        for output in outputs_of(stage, name):
            made.append(output)
            parents.append(place)
    body, lengths = encode(made)
    routes = [route_of(stage, name) for name in made]
    return Outputs(
        body,
        lengths,
        parents,
        routes if stage.routes else (),
        write_u64([key_of(name) for name in made]),
    )


def position_of(index: int, stable_offsets: bool) -> bytes:
    """The position before the record of this index in a partition."""
    return (3 * index if stable_offsets else index).to_bytes(8, "big")


def position_index(position: bytes, stable_offsets: bool) -> int:
    """The index in the partition that a position stands for."""
    value = read_u64(position[:8][::-1])[0] if position else 0
    return value // 3 if stable_offsets else value
