"""What a node measures of itself: plain numbers for `statistics()`, and OpenTelemetry metrics.

What for: an operator wants to know how long a commit and a flush take, how full the queues are, and
how far the followers lag. The numbers go out through the OpenTelemetry API, so whatever the process
has configured (or nothing) gets them; without `opentelemetry-api` only `statistics()` has them.

Rules kept: nothing is measured per command, only per frame, flush and look; what the API observes
(`GAUGES`, `COUNTERS`) is read when a reader asks, and costs nothing otherwise, and histograms are
handed to the API from the moment that a reader is there; each name stands here once and in the
table of the operations page, and a test holds both equal.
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
    """One metric: its unit, what it says, and the reading that it shows."""

    unit: str
    description: str
    reading: str = ""


HISTOGRAMS: Mapping[str, Metric] = {
    "raft.commit.duration": Metric("s", "From the leader's log to a majority's disks, per frame"),
    "raft.apply.duration": Metric("s", "From agreed to in the state, per run of entries"),
    "raft.flush.duration": Metric("s", "One write of the log, until it is durable"),
    "raft.flush.size": Metric("By", "Entry bytes in one write of the log"),
    "raft.snapshot.duration": Metric("s", "Taking a snapshot, until it is durable"),
}
GAUGES: Mapping[str, Metric] = {
    "raft.term": Metric("1", "The newest term that the node has seen", "term"),
    "raft.leader": Metric("1", "1 on the leader", "is_leader"),
    "raft.leader.known": Metric("1", "1 while the node knows a leader", "leader_known"),
    "raft.suspect": Metric("1", "1 while the node may have lost what it promised", "suspect"),
    "raft.members": Metric("1", "Members of the cluster", "members"),
    "raft.peers.connected": Metric("1", "Members that this node is connected to", "connected"),
    "raft.log.last_index": Metric("1", "The last entry of the log", "last_index"),
    "raft.log.commit_index": Metric("1", "The last agreed entry", "commit_index"),
    "raft.log.applied_index": Metric("1", "The last entry in the state", "applied_index"),
    "raft.log.entries": Metric("1", "Entries in the log", "log_entries"),
    "raft.log.size": Metric("By", "Bytes of the entries in the log", "log_bytes"),
    "raft.snapshot.index": Metric("1", "The last entry in the snapshot", "snapshot_index"),
    "raft.queue.proposals": Metric("1", "Proposals without an outcome", "open_proposals"),
    "raft.queue.reads": Metric("1", "Reads without an answer", "open_reads"),
    "raft.queue.inbox": Metric("1", "Messages that wait for the loop", "inbox"),
    "raft.loop.lag": Metric("ms", "The latest that the event loop was of late", "loop_lag_ms"),
}
COUNTERS: Mapping[str, Metric] = {
    "raft.proposals": Metric("1", "Accepted proposals", "proposals"),
    "raft.proposals.refused": Metric("1", "Refused proposals", "proposals_refused"),
    "raft.elections": Metric("1", "Elections that the node stood in", "campaigns"),
    "raft.elections.won": Metric("1", "Elections that it won", "elections_won"),
    "raft.leadership.changes": Metric("1", "Changes of role, term or leader", "leadership_changes"),
    "raft.quorum.lost": Metric("1", "Times a leader stepped down for lack of it", "quorums_lost"),
    "raft.flushes": Metric("1", "Writes of the log", "flushes"),
    "raft.messages.sent": Metric("1", "Messages to peers", "messages_sent"),
    "raft.messages.dropped": Metric("1", "Messages that found no room", "messages_dropped"),
    "raft.messages.overrun": Metric("1", "Those of peers that found none here", "messages_overrun"),
    "raft.snapshots.taken": Metric("1", "Snapshots taken", "snapshots_created"),
    "raft.snapshots.failed": Metric("1", "Snapshots that the disk refused", "snapshots_failed"),
    "raft.snapshots.sent": Metric("1", "Snapshots sent to late followers", "snapshots_sent"),
    "raft.snapshots.installed": Metric("1", "Snapshots received", "snapshots_installed"),
}
_OTHER_LEVELS: Mapping[str, str] = {
    "heartbeat_gap_max_ms": "The longest time between two messages of the present leader",
    "application_lag_ms": "How late the application of an isolated node is",
    "tls_expires_at": "When the node's certificate ends, in Unix time",
}
PEER_GAUGES: Mapping[str, Metric] = {
    "raft.peer.lag": Metric("1", "Entries that a peer lacks, on the leader", "lag"),
}


def is_level(name: str) -> bool:
    """Tell whether a number of `statistics()` may fall: it says how much, not how often."""
    shown = {metric.reading for metric in GAUGES.values()}
    return name in shown or name in _OTHER_LEVELS or name.endswith("_max")


def description_of(name: str) -> str:
    """Say what a number of `statistics()` means."""
    for metric in (*GAUGES.values(), *COUNTERS.values()):
        if metric.reading == name:
            return metric.description
    for histogram, metric in HISTOGRAMS.items():
        key = Summary(histogram).key
        if name.startswith(f"{key}_"):
            what = {"count": "how many", "sum": "all together", "max": "the most"}
            return f"{metric.description}: {what[name.removeprefix(f'{key}_')]}"
    return _OTHER_LEVELS.get(name, name.replace("_", " "))


class Observed(Protocol):
    """A driver, as its readers see it."""

    identity: Identity
    core: RaftCore
    connected: set[NodeId]

    def statistics(self) -> dict[str, int]:
        """Return counters and depths."""
        ...


class Sample(NamedTuple):
    """One value of a histogram."""

    name: str
    value: float
    attributes: Mapping[str, int | str]


def record_sample(sample: Sample) -> None:
    """Hand a value to whoever reads metrics in this process."""
    if _readers.present:
        _histograms[sample.name].record(sample.value, sample.attributes)


def relay_samples(keep: Callable[[Sample], None]) -> None:
    """From now on give what this process's nodes measure to `keep`, for `record_sample` elsewhere.

    What is observed (`GAUGES`, `COUNTERS`) is for the other process to show.
    """
    _readers.keep = keep


class Summary:
    """Number, sum and maximum of what has one name; seconds count as microseconds."""

    __slots__ = ("count", "factor", "key", "maximum", "name", "total")

    def __init__(self, name: str) -> None:
        seconds = HISTOGRAMS[name].unit == "s"
        self.name = name
        self.key = name.removeprefix("raft.").replace(".", "_") + ("_us" if seconds else "")
        self.factor = 1e6 if seconds else 1
        self.count = self.total = self.maximum = 0

    def add(self, value: float, attributes: Mapping[str, int | str]) -> None:
        """Count one value, and hand it on if anybody reads metrics."""
        amount = int(value * self.factor)
        self.count += 1
        self.total += amount
        self.maximum = max(self.maximum, amount)
        if _readers.keep is not None:
            _readers.keep(Sample(self.name, value, attributes))
        elif _readers.present:
            _histograms[self.name].record(value, attributes)


class NodeMetrics:
    """The clocks of one node; make it known to the readers with `show`."""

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
        """Let metric readers look at the driver, until `hide`."""
        if AVAILABLE:
            _instruments()
            _drivers[driver] = self._attributes

    def hide(self, driver: Observed) -> None:
        """The driver has stopped."""
        _drivers.pop(driver, None)

    def proposed(self, last: LogIndex) -> None:
        """A frame that ends here was appended."""
        self._open.append((last, time.perf_counter()))

    def committed(self, commit_index: LogIndex) -> None:
        """Everything up to here is agreed."""
        waiting = self._open
        if not waiting or waiting[0][0] > commit_index:
            return
        now = time.perf_counter()
        while waiting and waiting[0][0] <= commit_index:
            self._commits.add(now - waiting.popleft()[1], self._attributes)

    def left_office(self) -> None:
        """What was appended may be agreed under somebody else, or never."""
        self._open.clear()

    def applied(self, seconds: float) -> None:
        """What was agreed is in the state."""
        self._applies.add(seconds, self._attributes)

    def flushed(self, seconds: float, size: int) -> None:
        """A write is durable."""
        self._flushes.add(seconds, self._attributes)
        self._sizes.add(size, self._attributes)

    def snapshot_taken(self, seconds: float) -> None:
        """A snapshot is durable."""
        self._snapshots.add(seconds, self._attributes)

    def statistics(self) -> dict[str, int]:
        """Return number, sum and maximum of what was measured; times in microseconds."""
        numbers: dict[str, int] = {}
        spreads = (self._commits, self._applies, self._flushes, self._sizes, self._snapshots)
        for spread in spreads:
            if spread.count:
                numbers[f"{spread.key}_count"] = spread.count
                numbers[f"{spread.key}_sum"] = spread.total
                numbers[f"{spread.key}_max"] = spread.maximum
        return numbers


class HeartbeatGaps:
    """The longest time between two messages of the present leader: how near an election was."""

    def __init__(self) -> None:
        self.maximum_ms = 0
        self._leader_id: NodeId | None = None
        self._heard = 0.0

    def heard(self, sender: NodeId, leader_id: NodeId | None) -> None:
        """A message has come; with another leader the count begins anew."""
        if sender != leader_id:
            return
        now = time.monotonic()
        if leader_id != self._leader_id:
            self._leader_id, self.maximum_ms = leader_id, 0
        else:
            self.maximum_ms = max(self.maximum_ms, int((now - self._heard) * 1000))
        self._heard = now


class _Readers:
    """Whether anybody reads metrics: an SDK is there, or has asked for observations."""

    present = False
    keep: Callable[[Sample], None] | None = None
    """Takes the values of histograms, if another process shows them."""


_readers = _Readers()
_drivers: dict[Observed, Mapping[str, int | str]] = {}
_histograms: dict[str, Histogram] = {}


def readings(driver: Observed) -> dict[str, int]:
    """Return everything that a gauge or counter shows of one driver."""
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
    """Make the instruments, once in a process; look whether there is an SDK behind them."""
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
    """Read all drivers; a reader asks from its own thread, so one that changes is left out."""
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
