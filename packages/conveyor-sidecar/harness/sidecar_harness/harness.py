"""A test bench for one engine: it builds tables, feeds events and collects effects."""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import replace
from random import Random
from typing import Any, TypeVar

from conveyor_sdk.carrier.frame import Frame, from_records, write_u32, write_u64
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.effects import Effect, OpenLink, OpenSource, SendLaneMessage
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.events import (
    Event,
    LaneMessageReceived,
    LinkUp,
    Outputs,
    ServiceUp,
    SourceBatchRead,
    TableChanged,
)
from conveyor_sidecar.core.messages import (
    Hello,
    HelloAck,
    LaneAccept,
    LaneCredit,
    LaneMessage,
    LaneOpen,
    LaneStatus,
    StageInstance,
)
from conveyor_sidecar.core.options import EngineOptions
from conveyor_sidecar.core.table import (
    Edge,
    Instance,
    InstanceKey,
    Pipeline,
    RetryPolicy,
    SourcePartition,
    Stage,
    StageKind,
    Table,
)

_Kind = TypeVar("_Kind")

PIPELINE = "p"
"""Name of the pipeline on the bench."""


class Harness:
    """The engine of sidecar `me` on a bench.

    Args:
        me: Id of the sidecar.
        options: Differences from the default options.
    """

    def __init__(self, me: str = "me", **options: Any) -> None:
        self.me = me
        self.now_ms = 0
        options.setdefault("first_call_records", 500)
        self.engine = Engine(EngineOptions(me, f"{me}-boot", **options), Random(0))
        self.effects: list[Effect] = []

    def do(self, event: Event, after_ms: int = 0) -> list[Effect]:
        """Feed an event after a delay. Its effects are also kept in `effects`."""
        self.now_ms += after_ms
        self.effects = self.engine.handle(event, self.now_ms)
        return self.effects

    def got(self, kind: type[_Kind]) -> list[_Kind]:
        """Return the last effects of one type."""
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def one(self, kind: type[_Kind]) -> _Kind:
        """Return the only effect of a type among the last effects."""
        found = self.got(kind)
        assert len(found) == 1, f"one {kind.__name__} expected among {self.effects}"
        return found[0]

    def said(self, link: str | None = None) -> LaneMessage:
        """Merge the messages that the last effects sent on one link or on all links."""
        together = LaneMessage()
        for effect in self.got(SendLaneMessage):
            if link is None or effect.link == link:
                message = effect.message
                together.hello = message.hello or together.hello
                together.hello_ack = message.hello_ack or together.hello_ack
                for name in (
                    "fenced",
                    "credits",
                    "accounts",
                    "done",
                    "nacks",
                    "taken",
                    "stable",
                    "commit_marks",
                    "barriers",
                    "barriers_passed",
                    "watermarks",
                    "data",
                    "ends",
                ):
                    getattr(together, name).extend(getattr(message, name))
        return together

    def services_up(self, *stages: str, concurrency: int = 1) -> None:
        """Report the services of these stages as available."""
        for stage in stages:
            self.do(ServiceUp(f"{self.me}/{stage}", concurrency))

    def table(
        self,
        line: str,
        runs: Mapping[str, str],
        *,
        revision: int = 1,
        version: int = 1,
        terms: Mapping[str, int] | None = None,
        partitions: tuple[SourcePartition, ...] = (),
        edge: Mapping[str, Any] | None = None,
        **stage_options: Any,
    ) -> list[Effect]:
        """Give the engine a routing table.

        Args:
            line: Stages and arrows, such as "src>t>k". Separate several chains with commas.
            runs: The sidecar of each instance, named "t", "t.1" and so on.
            revision: The table's revision.
            version: The pipeline's version.
            terms: The terms of the instances, 1 by default.
            partitions: The partitions that this sidecar reads.
            edge: The options of every edge.
            stage_options: The options of every stage.
        """
        policy = stage_options.pop("retry", RetryPolicy(attempts=3, backoff_ms=10, jitter=0))
        lines = [part.split(">") for part in line.split(",")]
        names = list(dict.fromkeys(name for part in lines for name in part))
        arrows = [arrow for part in lines for arrow in itertools.pairwise(part)]
        stages = {
            name: Stage(
                name,
                StageKind.SOURCE
                if name not in [to for _, to in arrows]
                else StageKind.TRANSFORM
                if name in [of for of, _ in arrows]
                else StageKind.SINK,
                policy,
                **stage_options,
            )
            for name in names
        }
        instances = tuple(
            self._instance(name, sidecar, (terms or {}).get(name, 1))
            for name, sidecar in runs.items()
        )
        edges = tuple(Edge(of, to, **(edge or {})) for of, to in dict.fromkeys(arrows))
        pipeline = Pipeline(PIPELINE, version, stages, edges, instances, partitions)
        return self.do(TableChanged(Table(revision, {PIPELINE: pipeline})))

    def link_up(self, records: int = 10**9, size: int = 10**9) -> str:
        """Connect the only link that was asked for, and accept its lanes with credit."""
        link = self.one(OpenLink).link
        self.do(LinkUp(link))
        self.accept(link, records=records, size=size)
        return link

    def accept(
        self,
        link: str,
        boot: str = "peer-boot",
        next_sequence: int = 1,
        records: int = 10**9,
        size: int = 10**9,
    ) -> None:
        """Respond to the last hello on a link by opening all its lanes."""
        hello = self.said(link).hello
        assert hello is not None
        lanes = [
            LaneAccept(
                lane.lane,
                LaneStatus.OPEN,
                next_sequence,
                credit=LaneCredit(lane.lane, records, size),
            )
            for lane in hello.lanes
        ]
        self.hear(link, LaneMessage(hello_ack=HelloAck("peer", boot, lanes)))

    def hear(self, link: str, message: LaneMessage, after_ms: int = 0) -> list[Effect]:
        """Deliver a message from a peer."""
        return self.do(LaneMessageReceived(link, message), after_ms)

    def hello(
        self,
        edge: str,
        *,
        link: str = "in",
        lane: int = 1,
        boot: str = "up-boot",
        terms: tuple[int, int] = (1, 1),
        first: int = 1,
        version: int = 1,
        producer: int = 0,
    ) -> LaneAccept:
        """Open a lane to this sidecar as a producer, and return the response."""
        of, to = edge.split(">")
        opening = LaneOpen(
            lane,
            PIPELINE,
            version,
            edge,
            StageInstance(of, producer, terms[0]),
            StageInstance(to, 0, terms[1]),
            first,
            first,
        )
        self.hear(link, LaneMessage(hello=Hello("up", boot, [opening])))
        answer = self.said(link).hello_ack
        assert answer is not None
        return answer.lanes[0]

    def frame(self, sequence: int, *names: str, link: str = "in", **fields: Any) -> list[Effect]:
        """Deliver a frame on lane 1 of a link."""
        made = replace(frame_of(*names, **fields), lane=1, sequence=sequence, producer_term=1)
        return self.hear(link, LaneMessage(data=[made]))

    def read(
        self,
        *names: str,
        partition: str = "0",
        position: bytes = b"pos",
        keyed: bool = False,
        event_time_us: int | None = None,
        read_us: int | None = None,
    ) -> list[Effect]:
        """The source of stage `src` sends a batch on the stream that was opened last."""
        body, lengths = records_of(*names)
        event = SourceBatchRead(self.source, self.stream, partition, body, lengths, position)
        event.key_hashes = write_u64(map(key_of, names)) if keyed else b""
        event.event_time_us, event.read_us = event_time_us, read_us
        return self.do(event)

    def open_source(self) -> OpenSource:
        """Record the source stream that was just opened."""
        opened = self.one(OpenSource)
        self.source, self.stream = opened.source, opened.stream
        return opened

    source = InstanceKey(PIPELINE, "src", 0)
    stream = 0

    def _instance(self, name: str, sidecar: str, term: int) -> Instance:
        stage, _, index = name.partition(".")
        service = f"{sidecar}/{stage}"
        return Instance(stage, int(index or 0), term, sidecar, f"{sidecar}:1", service)


def records_of(*names: str) -> tuple[bytes, bytes]:
    """Records whose bytes are their names: body and lengths."""
    return "".join(names).encode(), write_u32([len(name) for name in names])


def key_of(name: str) -> int:
    """The key hash of a record: its first character."""
    return ord(name[0])


def frame_of(
    *names: str,
    offsets: tuple[int, ...] = (),
    partition: str = "0",
    term: int = 1,
    replay_id: int = 0,
    keyed: bool = False,
) -> Frame:
    """A frame of such records of source stage `src`, straight from the source."""
    body, lengths = records_of(*names)
    origin = Origin(PIPELINE, "src", partition, replay_id, term)
    frame = from_records(body, lengths, origin, offsets or range(len(names)))
    return frame.with_key_hashes(map(key_of, names)) if keyed else frame


def outputs_of(*pairs: tuple[str, int]) -> Outputs:
    """Build a transform's outputs from pairs of a name and a parent index."""
    body, lengths = records_of(*[name for name, _ in pairs])
    return Outputs(body, lengths, [parent for _, parent in pairs])
