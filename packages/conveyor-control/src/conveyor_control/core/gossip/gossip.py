"""One node's gossip state machine, without I/O.

Every node learns every other node's keys and liveness without a coordinator. A node periodically
starts an exchange with another (`opening`), and `receive` returns the replies to each incoming
message. Recent changes are also pushed immediately (`news`), so they spread long before the next
regular exchange.

Invariants:

- Only the newest generation of a node counts. Older generations are discarded with all their keys,
  and a peer that sends one is corrected. If a node learns of a newer state of itself, because its
  clock went back or it lost its memory, it moves to a higher generation.
- A node is alive while its heartbeat increases. A node that is known only from hearsay is not yet
  alive; otherwise dead nodes would briefly appear alive to every newcomer.
- A node that has been silent for half of `forget_seconds` is no longer gossiped about, so a peer
  cannot relearn a node that it has just forgotten.
- A node that was suspended does not conclude that the others failed. Only the time during which it
  was listening counts as silence.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from typing import NamedTuple, TypeVar

from conveyor_control.core.gossip.failure_detector import ArrivalTimes, deviations
from conveyor_control.core.gossip.messages import (
    DIGEST_NODES_MAX,
    ID_MAX,
    MESSAGE_HEAD_BYTES,
    RANGE_HEAD_BYTES,
    RANGE_NODES_MAX,
    Delta,
    Digest,
    IdRange,
    Message,
    Summary,
)
from conveyor_control.core.gossip.node_info import INFO_KEY, from_text, to_text
from conveyor_control.core.gossip.node_values import (
    KEY_BYTES_MAX,
    UPDATE_HEAD_BYTES,
    VALUE_BYTES_MAX,
    VERSION_MAX,
    NodeValues,
    Progress,
    Update,
    entry_bytes,
    missing_since,
)
from conveyor_control.members import NodeId, NodeInfo, NodeState

T = TypeVar("T")
_ANOTHER_SELF = (
    "other nodes know a newer generation of node {}, which now moves to a higher one: its clock "
    "went back, or another process uses this ID; if this message repeats, give each process its "
    "own ID"
)
NODES_MAX = 4_096
KEYS_MAX = 256
INTRODUCTIONS = 5
ANSWERS_MAX = 8
PACKET_BYTES_MIN = 1_200
_RANGES_KEPT_MAX = 1_024
_LIFE_BITS = 20
_WALL_MS_MAX = 2**42
_STATE = struct.Struct(">QQII")


class GossipSettings(NamedTuple):
    """The timing of gossip, in seconds. All nodes of a cluster should use the same values."""

    interval: float = 1.0
    """The interval between a node's heartbeats, and between the exchanges that it starts."""
    phi: float = 8.0
    """The failure detector's threshold. At 8, one in 10**8 silences is a false suspicion."""
    forget_seconds: float = 900.0
    """How long a silent node is retained before it is forgotten."""
    tombstone_seconds: float = 300.0
    """How long the tombstone of a deleted key is retained."""


DEFAULT_SETTINGS = GossipSettings()


def next_generation(after: int, life: int) -> int:
    """Return a generation above `after` that ends in the 20 random bits of `life`.

    Two processes may know the same previous generation, and must not pick the same successor.
    """
    return (((after >> _LIFE_BITS) + 1) << _LIFE_BITS) | (life & ((1 << _LIFE_BITS) - 1))


def generation_at(wall_ms: int) -> int:
    """Return the lowest generation for a wall-clock time.

    A clock that is centuries ahead is clamped, to leave room for later generations.
    """
    return min(max(wall_ms, 0), _WALL_MS_MAX) << _LIFE_BITS


class KnownNode:
    """The local view of one node."""

    __slots__ = (
        "arrivals", "generation", "gossip_address", "heard_at", "heartbeat", "info", "info_text",
        "live", "moved", "node_id", "spoken_of", "values",
    )  # fmt: skip

    def __init__(self, node_id: int, generation: int, now: float, interval: float) -> None:
        self.node_id = node_id
        self.generation = generation
        self.heartbeat = 0
        self.values = NodeValues()
        self.arrivals = ArrivalTimes(interval)
        self.heard_at = now
        self.moved = False  # Whether its heartbeat has increased since it became known.
        self.live = False
        self.spoken_of = True
        self.info: NodeInfo | None = None
        self.info_text: str | None = None
        self.gossip_address = ""

    @property
    def progress(self) -> Progress:
        """How up to date this view is."""
        values = self.values
        return Progress(self.node_id, self.generation, self.heartbeat, values.version, values.floor)


class Gossip:
    """One node's view of a cluster. All times are in seconds of a monotonic clock."""

    def __init__(
        self,
        node_id: NodeId,
        generation: int,
        now: float,
        *,
        settings: GossipSettings = DEFAULT_SETTINGS,
        packet_bytes: int = 1_350,
        refuse: Callable[[str, str], None] = lambda kind, text: None,
    ) -> None:
        """Start as `generation`, which should be above this node's previous generation.

        Messages have at most `packet_bytes`. `refuse(kind, text)` is called when input exceeds a
        limit.
        """
        if not 0 < node_id <= ID_MAX:
            raise ValueError(f"a node ID must be from 1 to 2**64 - 1, not {node_id}")
        if packet_bytes < PACKET_BYTES_MIN:
            raise ValueError(
                f"packet_bytes must leave at least {PACKET_BYTES_MIN} bytes for a message"
            )
        self.settings = settings
        self.me = KnownNode(node_id, generation, now, settings.interval)
        self.me.live = self.me.moved = True
        self.nodes = {int(node_id): self.me}
        self.members_changed = True
        self._deviations = deviations(settings.phi)
        self._room = packet_bytes - MESSAGE_HEAD_BYTES
        self._refuse = refuse
        self._ticked_at = now
        self._deleted: deque[tuple[float, int]] = deque()
        self._claimed = 0  # The newest conflicting generation of this node that others report.
        # For each node, the version after which changes are unsent.
        self._news: dict[int, int] = {}
        self._turn = 0
        self._ids: list[int] | None = None
        self._ranges: dict[tuple[int, int], tuple[list[KnownNode], int]] = {}

    # This node's own values

    def announce(self, info: NodeInfo, gossip_address: str) -> None:
        """Publish this node's membership information.

        Raises:
            ValueError: The information exceeds the size limit of a value.
        """
        text = to_text(info, gossip_address)
        self._write(INFO_KEY, text)
        self._read_info(self.me)

    def write(self, key: str, value: str | None) -> None:
        """Set one of this node's keys, or delete it with None.

        Raises:
            ValueError: The key is invalid, the value is too large, or the node has too many keys.
        """
        if key == INFO_KEY:
            raise ValueError(
                f"{key} is reserved for the node's membership information; use announce"
            )
        self._write(key, value)

    def _write(self, key: str, value: str | None) -> None:
        values = self.me.values
        if not 0 < len(key.encode()) <= KEY_BYTES_MAX:
            raise ValueError(f"a key must have 1 to {KEY_BYTES_MAX} bytes, not {key!r:.60}")
        if value is not None and len(value.encode()) > VALUE_BYTES_MAX:
            raise ValueError(
                f"the value of {key} has {len(value.encode())} bytes, but the gossip limit is "
                f"{VALUE_BYTES_MAX}; keep the data in a ControlStore and only its name here"
            )
        if values.get(key) == value:
            return
        if values.version >= VERSION_MAX - 1:
            self._renew(self.me.generation)
            values = self.me.values
        if key not in values.entries and len(values.entries) >= KEYS_MAX:
            values.forget_deleted(values.version)
            if len(values.entries) >= KEYS_MAX:
                raise ValueError(
                    f"a node can have at most {KEYS_MAX} keys; delete one before adding {key!r}"
                )
        self._news.setdefault(self.me.node_id, values.version)
        values.write(key, value)
        if value is None:
            self._deleted.append((self._ticked_at, values.version))
        self._changed()

    def _renew(self, above: int) -> None:
        """Start a new generation that inherits the current keys."""
        me = self.me
        old, me.values = me.values, NodeValues()
        me.generation = next_generation(above, me.generation)
        self._claimed = 0
        self._deleted.clear()
        for entry in old.entries.values():
            if entry.value is not None:
                me.values.write(entry.key, entry.value)
        self._news[me.node_id] = 0
        self._changed()

    # Timers

    def tick(self, now: float) -> None:
        """Advance the timers. Call this once per interval, before `opening`."""
        settings, me = self.settings, self.me
        stopped = now - self._ticked_at - settings.interval
        if stopped > 2 * settings.interval:
            for node in self.nodes.values():
                node.heard_at = min(now, node.heard_at + stopped)
        self._ticked_at = now
        if self._claimed >= me.generation:
            self._refuse("another self", _ANOTHER_SELF.format(me.node_id))
            self._renew(self._claimed)
        me.heartbeat += 1
        me.heard_at = now
        self._forget_deleted(now)
        for node in list(self.nodes.values()):
            silence = now - node.heard_at
            if silence > 2 * settings.interval:
                self._judge(node, silence)

    def _forget_deleted(self, now: float) -> None:
        up_to = 0
        while self._deleted and now - self._deleted[0][0] >= self.settings.tombstone_seconds:
            up_to = self._deleted.popleft()[1]
        if up_to > self.me.values.floor:
            self.me.values.forget_deleted(up_to)
            self._changed()

    def _judge(self, node: KnownNode, silence: float) -> None:
        """Suspect a silent node, then stop gossiping about it, and finally forget it."""
        settings = self.settings
        if node.live and silence > node.arrivals.silence_max(self._deviations):
            node.live = False
            self.members_changed = True
        if silence > settings.forget_seconds:
            del self.nodes[node.node_id]
            self.members_changed = True
            self._changed()
            return
        # A node that was never seen alive is gossiped about only briefly.
        limit = settings.forget_seconds / 2 if node.moved else 10 * settings.interval
        if node.spoken_of and silence > limit:
            node.spoken_of = False
            self._changed()

    # Messages

    def opening(self) -> list[Message]:
        """Return the messages that start an exchange. They can be sent to several nodes.

        A newly started node includes its own values, because in a large cluster it would wait a
        long time to be asked for them.
        """
        young = [(self.me, 0)] if self.me.heartbeat <= INTRODUCTIONS else []
        ranges = self._ranges_of(0, ID_MAX, RANGE_NODES_MAX)
        return [*self._deltas(young), *self._summaries(ranges, answer=True)]

    def news(self) -> Message | None:
        """Return the changes since the last call that fit in one packet, or None.

        The regular exchanges spread the rest.
        """
        news, self._news = self._news, {}
        wanted = [(self.nodes[who], since) for who, since in news.items() if who in self.nodes]
        return next(self._deltas(wanted), None)

    @property
    def has_news(self) -> bool:
        """Whether there are changes to push."""
        return bool(self._news)

    def receive(self, message: Message, now: float) -> list[Message]:
        """Process a message, and return up to `ANSWERS_MAX` replies for its sender."""
        if isinstance(message, Summary):
            answers = self._on_summary(message, now)
        elif isinstance(message, Digest):
            answers = self._on_digest(message, now)
        else:
            answers = self._on_delta(message, now)
        return [answer for answer, _ in zip(answers, range(ANSWERS_MAX), strict=False)]

    def _on_summary(self, summary: Summary, now: float) -> Iterator[Message]:
        known_better: list[tuple[int, int]] = []
        different: list[tuple[int, int]] = []
        for first, last, fingerprint, heartbeats in summary.ranges:
            nodes, own_fingerprint = self._range(first, last)
            if fingerprint != own_fingerprint or len(nodes) != len(heartbeats):
                different.append((first, last))
                continue
            better = False
            for node, heartbeat in zip(nodes, heartbeats, strict=True):
                if heartbeat > node.heartbeat:
                    self._beat(node, heartbeat, now)
                elif heartbeat < node.heartbeat:
                    better = True
            if better:
                known_better.append((first, last))
        if summary.answer:
            yield from self._summaries(known_better, answer=False)
            for first, last in self._in_turn(different):
                for low, high in self._in_turn(self._ranges_of(first, last, DIGEST_NODES_MAX)):
                    nodes, _ = self._range(low, high)
                    yield Digest(low, high, [node.progress for node in nodes], answer=True)

    def _on_digest(self, digest: Digest, now: float) -> Iterator[Message]:
        wanted: list[Progress] = []
        lacking: list[tuple[KnownNode, int]] = []
        for theirs in digest.known:
            node = self.nodes.get(theirs.node_id)
            if node is None:
                if theirs.generation:  # Otherwise both sides would ask each other forever.
                    wanted.append(Progress(theirs.node_id))
                continue
            mine = node.progress
            if node is self.me and self._claims(theirs):
                continue
            if theirs.generation == mine.generation and theirs.heartbeat > mine.heartbeat:
                self._beat(node, theirs.heartbeat, now)
            if missing_since(mine, theirs) is not None:
                wanted.append(mine)
            elif (since := missing_since(theirs, mine)) is not None:
                lacking.append((node, since))
            elif digest.answer and theirs.heartbeat < mine.heartbeat:
                wanted.append(mine)  # Tell the peer the newer heartbeat.
        if digest.answer:
            listed = {progress.node_id for progress in digest.known}
            nodes, _ = self._range(digest.first, digest.last)
            lacking += ((node, 0) for node in nodes if node.node_id not in listed)
        if wanted:
            yield Digest(digest.first, digest.last, wanted, answer=False)
        yield from self._deltas(self._in_turn(lacking))

    def _on_delta(self, delta: Delta, now: float) -> Iterator[Message]:
        outdated = []
        for update in delta.updates:
            node = self.nodes.get(update.node_id)
            if node is self.me:
                self._claims(Progress(*update[:3], update.up_to))
            elif node is not None and node.generation > update.generation:
                outdated.append(node.progress)
            else:
                self._take(node, update, now)
        if outdated:
            yield Digest(0, ID_MAX, outdated[:DIGEST_NODES_MAX], answer=False)

    def _take(self, node: KnownNode | None, update: Update, now: float) -> None:
        """Apply an update of another node's values."""
        if node is None or node.generation < update.generation:
            if update.since:
                return
            if node is None and len(self.nodes) >= NODES_MAX:
                self._refuse(
                    "too many nodes",
                    f"ignoring node {update.node_id}: the limit is {NODES_MAX} nodes",
                )
                return
            node = self._replace(node, update, now)
        values = node.values
        if len(values.entries) > KEYS_MAX:
            self._refuse("too many keys", f"node {update.node_id} has more than {KEYS_MAX} keys")
            return
        known = values.version
        if values.apply(update):
            self._news.setdefault(node.node_id, known)
            self._read_info(node)
            self._changed()
        if update.heartbeat > node.heartbeat:
            self._beat(node, update.heartbeat, now)

    def _replace(self, old: KnownNode | None, update: Update, now: float) -> KnownNode:
        """Add a node, or replace it with a new generation, which counts as a heartbeat."""
        node = KnownNode(update.node_id, update.generation, now, self.settings.interval)
        node.heartbeat = update.heartbeat
        node.live = node.moved = old is not None
        self.nodes[node.node_id] = node
        self._news.pop(node.node_id, None)
        self.members_changed = True
        self._changed()
        return node

    def _claims(self, theirs: Progress) -> bool:
        """Return whether a peer reports a state of this node that is ahead of the real one."""
        mine = self.me.progress
        if theirs.generation < mine.generation:
            return False
        newer = theirs.generation > mine.generation
        if newer or theirs.heartbeat > mine.heartbeat or theirs.version > mine.version:
            self._claimed = max(self._claimed, theirs.generation)
            return True
        return False

    def _beat(self, node: KnownNode, heartbeat: int, now: float) -> None:
        if node is self.me:
            self._claimed = max(self._claimed, node.generation)
            return
        if node.moved:
            node.arrivals.add(now - node.heard_at)
        node.heartbeat = heartbeat
        node.heard_at = now
        if not node.live:
            node.live = node.moved = True
            self.members_changed = True
        if not node.spoken_of:
            node.spoken_of = True
            self._changed()

    # Liveness

    def members(self) -> list[NodeInfo]:
        """Return the other nodes that were ever seen alive, by ID, with their current state."""
        self.members_changed = False
        return [
            node.info
            if node.live or _has_left(node)
            else node.info._replace(state=NodeState.SUSPECTED)
            for _, node in sorted(self.nodes.items())
            if node.moved and node.info is not None and node is not self.me
        ]

    def living(self) -> Iterator[KnownNode]:
        """Yield the nodes that are believed to be alive, including this one."""
        return (node for node in self.nodes.values() if node.live and not _has_left(node))

    def silent(self) -> Iterator[KnownNode]:
        """Yield the nodes that are silent but have not left."""
        return (node for node in self.nodes.values() if not node.live and not _has_left(node))

    def _read_info(self, node: KnownNode) -> None:
        text = node.values.get(INFO_KEY)
        if text is None or text == node.info_text:
            return
        node.info_text = text
        read = from_text(node.node_id, text)
        if read is None:
            self._refuse("unreadable node", f"node {node.node_id} published {text!r:.100}")
            return
        node.info, node.gossip_address = read
        self.members_changed = True

    # Ranges and packets

    def _changed(self) -> None:
        """Invalidate the caches that depend on nodes and versions."""
        self._ids = None
        self._ranges.clear()

    def _spoken_of(self) -> list[int]:
        if self._ids is None:
            self._ids = sorted(who for who, node in self.nodes.items() if node.spoken_of)
        return self._ids

    def _range(self, first: int, last: int) -> tuple[list[KnownNode], int]:
        """Return the gossiped nodes in an ID range, and their fingerprint."""
        found = self._ranges.get((first, last))
        if found is None:
            ids = self._spoken_of()
            chosen = ids[bisect_left(ids, first) : bisect_right(ids, last)]
            nodes = [self.nodes[who] for who in chosen]
            states = (
                _STATE.pack(node.node_id, node.generation, node.values.version, node.values.floor)
                for node in nodes
            )
            digest = blake2b(b"".join(states), digest_size=8).digest()
            found = nodes, int.from_bytes(digest)
            if len(self._ranges) >= _RANGES_KEPT_MAX:
                self._ranges.clear()
            self._ranges[first, last] = found
        return found

    def _ranges_of(self, first: int, last: int, nodes_max: int) -> list[tuple[int, int]]:
        """Split an ID range into parts of at most `nodes_max` nodes."""
        ids = self._spoken_of()
        ends = ids[bisect_left(ids, first) : bisect_right(ids, last)][nodes_max::nodes_max]
        starts = [first, *ends]
        return list(zip(starts, [*(end - 1 for end in ends), last], strict=True))

    def _summaries(self, ranges: Iterable[tuple[int, int]], *, answer: bool) -> Iterator[Summary]:
        """Pack ranges into as few summaries as possible."""
        packed: list[IdRange] = []
        room = self._room
        for first, last in ranges:
            nodes, fingerprint = self._range(first, last)
            size = RANGE_HEAD_BYTES + 4 * len(nodes)
            if size > room:
                yield Summary(packed, answer)
                packed, room = [], self._room
            packed.append(IdRange(first, last, fingerprint, [node.heartbeat for node in nodes]))
            room -= size
        if packed:
            yield Summary(packed, answer)

    def _deltas(self, wanted: Iterable[tuple[KnownNode, int]]) -> Iterator[Delta]:
        """Pack each node's values after the given version into deltas."""
        updates: list[Update] = []
        room = self._room
        for node, since in wanted:
            values, begun = node.values, since
            while begun < values.version:
                up_to, entries = values.since(begun, room - UPDATE_HEAD_BYTES)
                if up_to == begun or room < UPDATE_HEAD_BYTES:
                    yield Delta(updates)
                    updates, room = [], self._room
                    continue
                head = (node.node_id, node.generation, node.heartbeat, begun, up_to, values.floor)
                updates.append(Update(*head, entries))
                room -= UPDATE_HEAD_BYTES + sum(map(entry_bytes, entries))
                begun = up_to
        if updates:
            yield Delta(updates)

    def _in_turn(self, things: list[T]) -> list[T]:
        """Rotate a list by a different offset each time, since its tail may not be sent."""
        if len(things) < 2:
            return things
        self._turn += 1
        start = self._turn % len(things)
        return things[start:] + things[:start]


def _has_left(node: KnownNode) -> bool:
    return node.info is not None and node.info.state is NodeState.LEFT
