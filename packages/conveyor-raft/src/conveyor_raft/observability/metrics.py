"""A node's metrics, as plain numbers for `statistics()` and through OpenTelemetry.

Metrics are exported through the OpenTelemetry API, to whichever SDK the process configures. Without
`opentelemetry-api`, they are available only from `statistics()`.

Measurements are taken per frame and per flush, never per command. Gauges and counters are read only
on collection, and histograms are recorded only once a reader exists. A test keeps the table in
`docs/operate-raft.md` in sync with this module.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple, Protocol

from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import Identity, LogIndex, NodeId, RaftRole

try:
    from opentelemetry import metrics
except ImportError:  # The extra "telemetry" is not installed.
    AVAILABLE = False
else:
    AVAILABLE = True

if TYPE_CHECKING:
    from opentelemetry.metrics import CallbackOptions, Histogram, Meter, Observation


class Metric(NamedTuple):
    """A metric's unit, its description, and its key in `readings`."""

    unit: str
    description: str
    reading: str = ""


HISTOGRAMS: Mapping[str, Metric] = {
    "raft.commit.duration": Metric("s", "Time from the leader's append until a frame is committed"),
    "raft.apply.duration": Metric("s", "Time from commit until a run of entries is applied"),
    "raft.flush.duration": Metric("s", "Time until one log write is durable"),
    "raft.flush.size": Metric("By", "Entry bytes in one log write"),
    "raft.snapshot.duration": Metric("s", "Time to take a snapshot and make it durable"),
}
GAUGES: Mapping[str, Metric] = {
    "raft.term": Metric("1", "The latest term that the node has seen", "term"),
    "raft.leader": Metric("1", "1 on the leader", "is_leader"),
    "raft.leader.known": Metric("1", "1 while the node knows a leader", "leader_known"),
    "raft.suspect": Metric("1", "1 while the node may have lost acknowledged data", "suspect"),
    "raft.members": Metric("1", "Members of the cluster", "members"),
    "raft.peers.connected": Metric("1", "Members that this node is connected to", "connected"),
    "raft.log.last_index": Metric("1", "Index of the last log entry", "last_index"),
    "raft.log.commit_index": Metric("1", "Index of the last committed entry", "commit_index"),
    "raft.log.applied_index": Metric("1", "Index of the last applied entry", "applied_index"),
    "raft.log.entries": Metric("1", "Entries in the log", "log_entries"),
    "raft.log.size": Metric("By", "Bytes of the entries in the log", "log_bytes"),
    "raft.snapshot.index": Metric("1", "Index of the last entry in the snapshot", "snapshot_index"),
    "raft.queue.proposals": Metric("1", "Pending proposals", "open_proposals"),
    "raft.queue.reads": Metric("1", "Pending reads", "open_reads"),
    "raft.queue.inbox": Metric("1", "Messages queued for the driver", "inbox"),
    "raft.loop.lag": Metric("ms", "Highest recent lag of the event loop", "loop_lag_ms"),
}
COUNTERS: Mapping[str, Metric] = {
    "raft.proposals": Metric("1", "Accepted proposals", "proposals"),
    "raft.proposals.refused": Metric("1", "Rejected proposals", "proposals_refused"),
    "raft.elections": Metric("1", "Elections that the node started", "campaigns"),
    "raft.elections.won": Metric("1", "Elections that the node won", "elections_won"),
    "raft.leadership.changes": Metric("1", "Changes of role, term or leader", "leadership_changes"),
    "raft.quorum.lost": Metric(
        "1", "Times the leader stepped down without a quorum", "quorums_lost"
    ),
    "raft.flushes": Metric("1", "Log writes", "flushes"),
    "raft.messages.sent": Metric("1", "Messages sent to peers", "messages_sent"),
    "raft.messages.dropped": Metric("1", "Outgoing messages that were dropped", "messages_dropped"),
    "raft.messages.overrun": Metric(
        "1", "Incoming messages dropped by a full inbox", "messages_overrun"
    ),
    "raft.snapshots.taken": Metric("1", "Snapshots taken", "snapshots_created"),
    "raft.snapshots.failed": Metric("1", "Snapshots that could not be written", "snapshots_failed"),
    "raft.snapshots.sent": Metric("1", "Snapshots sent to lagging followers", "snapshots_sent"),
    "raft.snapshots.installed": Metric(
        "1", "Snapshots installed from the leader", "snapshots_installed"
    ),
}
_OTHER_LEVELS: Mapping[str, str] = {
    "heartbeat_gap_max_ms": "Longest gap between two messages from the current leader",
    "application_lag_ms": "Lag of the application of an isolated node",
    "tls_expires_at": "Expiry of the node's certificate, in Unix time",
}
PEER_GAUGES: Mapping[str, Metric] = {
    "raft.peer.lag": Metric("1", "Entries that a peer is behind, reported by the leader", "lag"),
}


def is_level(name: str) -> bool:
    """Return whether a value in `statistics()` is a gauge rather than a counter."""
    shown = {metric.reading for metric in GAUGES.values()}
    return name in shown or name in _OTHER_LEVELS or name.endswith("_max")


def description_of(name: str) -> str:
    """Return the description of a value in `statistics()`."""
    for metric in (*GAUGES.values(), *COUNTERS.values()):
        if metric.reading == name:
            return metric.description
    for histogram, metric in HISTOGRAMS.items():
        key = Summary(histogram).key
        if name.startswith(f"{key}_"):
            what = {"count": "count", "sum": "sum", "max": "maximum"}
            return f"{metric.description}: {what[name.removeprefix(f'{key}_')]}"
    return _OTHER_LEVELS.get(name, name.replace("_", " "))


class Observed(Protocol):
    """The part of a driver that metric readers use."""

    identity: Identity
    core: RaftCore
    connected: set[NodeId]

    def statistics(self) -> dict[str, int]:
        """Return the counters and queue depths."""
        ...


class Sample(NamedTuple):
    """One value of a histogram."""

    name: str
    value: float
    attributes: Mapping[str, int | str]


def record_sample(sample: Sample) -> None:
    """Record a sample in this process's histogram, if a reader exists."""
    if _readers.present:
        _histograms[sample.name].record(sample.value, sample.attributes)


def relay_samples(keep: Callable[[Sample], None]) -> None:
    """Redirect this process's samples to `keep`, for `record_sample` in another process.

    The other process also exports the gauges and counters.
    """
    _readers.keep = keep


class Summary:
    """The count, sum and maximum of one histogram. Durations are kept in microseconds."""

    __slots__ = ("count", "factor", "key", "maximum", "name", "total")

    def __init__(self, name: str) -> None:
        seconds = HISTOGRAMS[name].unit == "s"
        self.name = name
        self.key = name.removeprefix("raft.").replace(".", "_") + ("_us" if seconds else "")
        self.factor = 1e6 if seconds else 1
        self.count = self.total = self.maximum = 0

    def add(self, value: float, attributes: Mapping[str, int | str]) -> None:
        """Add a value, and export it if a reader exists."""
        amount = int(value * self.factor)
        self.count += 1
        self.total += amount
        self.maximum = max(self.maximum, amount)
        if _readers.keep is not None:
            _readers.keep(Sample(self.name, value, attributes))
        elif _readers.present:
            _histograms[self.name].record(value, attributes)


class NodeMetrics:
    """The latency measurements of one node. `show` registers it for export."""

    def __init__(self, identity: Identity) -> None:
        self._attributes: dict[str, int | str] = {
            "raft.node_id": int(identity.node_id),
            "raft.cluster_id": identity.cluster_id.hex()[:12],
        }
        self._open: deque[tuple[LogIndex, float]] = deque()
        self._commits = Summary("raft.commit.duration")
        self._applies = Summary("raft.apply.duration")
        self._flushes = Summary("raft.flush.duration")
        self._sizes = Summary("raft.flush.size")
        self._snapshots = Summary("raft.snapshot.duration")

    def show(self, driver: Observed) -> None:
        """Export a driver's gauges and counters until `hide` is called."""
        if AVAILABLE:
            _instruments()
            _drivers[driver] = self._attributes

    def hide(self, driver: Observed) -> None:
        """Stop exporting a driver's metrics."""
        _drivers.pop(driver, None)

    def proposed(self, last: LogIndex) -> None:
        """Start timing the commit of a frame that ends at `last`."""
        self._open.append((last, time.perf_counter()))

    def committed(self, commit_index: LogIndex) -> None:
        """Record the commit latency of all frames up to `commit_index`."""
        waiting = self._open
        if not waiting or waiting[0][0] > commit_index:
            return
        now = time.perf_counter()
        while waiting and waiting[0][0] <= commit_index:
            self._commits.add(now - waiting.popleft()[1], self._attributes)

    def left_office(self) -> None:
        """Discard the pending commit timings after leadership was lost."""
        self._open.clear()

    def applied(self, seconds: float) -> None:
        """Record the duration of an apply."""
        self._applies.add(seconds, self._attributes)

    def flushed(self, seconds: float, size: int) -> None:
        """Record the duration and size of a write."""
        self._flushes.add(seconds, self._attributes)
        self._sizes.add(size, self._attributes)

    def snapshot_taken(self, seconds: float) -> None:
        """Record the duration of a snapshot."""
        self._snapshots.add(seconds, self._attributes)

    def statistics(self) -> dict[str, int]:
        """Return the count, sum and maximum of each measurement, with times in microseconds."""
        numbers: dict[str, int] = {}
        spreads = (self._commits, self._applies, self._flushes, self._sizes, self._snapshots)
        for spread in spreads:
            if spread.count:
                numbers[f"{spread.key}_count"] = spread.count
                numbers[f"{spread.key}_sum"] = spread.total
                numbers[f"{spread.key}_max"] = spread.maximum
        return numbers


class HeartbeatGaps:
    """The longest gap between the leader's messages, which shows how near an election was."""

    def __init__(self) -> None:
        self.maximum_ms = 0
        self._leader_id: NodeId | None = None
        self._heard = 0.0

    def heard(self, sender: NodeId, leader_id: NodeId | None) -> None:
        """Record a message. The maximum is reset when the leader changes."""
        if sender != leader_id:
            return
        now = time.monotonic()
        if leader_id != self._leader_id:
            self._leader_id, self.maximum_ms = leader_id, 0
        else:
            self.maximum_ms = max(self.maximum_ms, int((now - self._heard) * 1000))
        self._heard = now


class _Readers:
    """Tracks whether an SDK is installed or has requested observations."""

    present = False
    keep: Callable[[Sample], None] | None = None
    """Receives histogram samples if another process exports them."""


_readers = _Readers()
_drivers: dict[Observed, Mapping[str, int | str]] = {}
_histograms: dict[str, Histogram] = {}


def readings(driver: Observed) -> dict[str, int]:
    """Return the values of all gauges and counters of one driver."""
    core = driver.core
    membership, snapshot = core.membership, core.snapshot
    return {
        **driver.statistics(),
        "term": core.term,
        "is_leader": int(core.role is RaftRole.LEADER),
        "leader_known": int(core.leader_id is not None),
        "suspect": int(core.is_suspect),
        "members": 0 if membership is None else len(membership.members),
        "connected": len(driver.connected),
        "last_index": core.last_id.index,
        "commit_index": core.commit_index,
        "applied_index": core.applied_index,
        "snapshot_index": 0 if snapshot is None else snapshot.index,
    }


def _instruments() -> None:
    """Create the instruments once per process, and detect whether an SDK is configured."""
    if not _histograms:
        _make(metrics.get_meter("conveyor_raft"))
    if type(metrics.get_meter_provider()).__module__.partition(".metrics")[0] != "opentelemetry":
        _readers.present = True


def _make(meter: Meter) -> None:
    for name, metric in HISTOGRAMS.items():
        _histograms[name] = meter.create_histogram(name, metric.unit, metric.description)
    for name, metric in GAUGES.items():
        callbacks = [_callback(metric.reading)]
        meter.create_observable_gauge(name, callbacks, metric.unit, metric.description)
    for name, metric in COUNTERS.items():
        callbacks = [_callback(metric.reading)]
        meter.create_observable_counter(name, callbacks, metric.unit, metric.description)
    for name, metric in PEER_GAUGES.items():
        meter.create_observable_gauge(name, [_lags], metric.unit, metric.description)


def _callback(reading: str) -> Callable[[CallbackOptions], Iterable[Observation]]:
    def observe(options: CallbackOptions) -> Iterable[Observation]:
        return [
            metrics.Observation(values[reading], attributes)
            for values, attributes in _looks()
            if reading in values
        ]

    return observe


def _looks() -> list[tuple[dict[str, int], Mapping[str, int | str]]]:
    """Read all drivers from the reader's thread, skipping any that change meanwhile."""
    _readers.present = True
    looks = []
    for driver, attributes in list(_drivers.items()):
        try:
            looks.append((readings(driver), attributes))
        except RuntimeError:
            continue
    return looks


def _lags(options: CallbackOptions) -> Iterable[Observation]:
    observations = []
    for driver, attributes in list(_drivers.items()):
        last = driver.core.last_id.index
        for peer, progress in dict(driver.core.progress).items():
            lag = max(0, last - progress.match)
            observations.append(metrics.Observation(lag, {**attributes, "raft.peer": int(peer)}))
    return observations
