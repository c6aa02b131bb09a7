"""Simulated records, whose names determine how they are processed.

A record is its padded name: `p0/17` is record 17 of partition `p0`, and `p0/17>enrich.1` is output
1 that the stage `enrich` derived from it. A checksum of the name determines what a stage does, so
every outcome is known in advance and all instances behave alike.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from itertools import accumulate, pairwise
from zlib import crc32

from conveyor_sdk.carrier.frame import Frame, read_u32, write_u32
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire import closed_pb2, record_pb2, tables_pb2

_FIELD_TAG = record_field(b"")[:1]

DISORDER_MS = 250
"""The maximum out-of-orderness of a record that is not late."""
LARGE_BYTES = 400
"""Size of the records that are above the simulated limit."""


class Fate(Enum):
    """The deterministic outcome of a record at a stage."""

    FINE = "fine"
    REJECTED = "rejected"
    NEVER_READY = "never-ready"
    KILLER = "killer"


@dataclass(frozen=True, slots=True)
class SimStage:
    """A stage of the simulated pipeline.

    Attributes:
        name: Its id.
        kind: "source", "transform" or "sink".
        targets: Stages that its out-edges lead to.
        picky: Out-edges that have a condition.
        routes: It names routes for its outputs.
        poison: One record in so many has an unpleasant fate here; 0: none.
        kills: Some of those kill the service.
    """

    name: str
    kind: str
    targets: tuple[str, ...] = ()
    picky: frozenset[str] = frozenset()
    routes: bool = False
    poison: int = 0
    kills: bool = True


def checksum(name: str, salt: str) -> int:
    """A number that depends on the name and nothing else."""
    return crc32(f"{salt}|{name}".encode())


def encode(names: list[str]) -> tuple[bytes, bytes]:
    """The records with these names: body and lengths."""
    parts = [_padded(name) for name in names]
    return b"".join(parts), write_u32([len(part) for part in parts])


def encode_tables(names: list[str], rows: list[int]) -> tuple[bytes, bytes]:
    """Like `encode`, but as real messages, because a sidecar edits their `skipped_rows`."""
    records = [
        record_pb2.Record(payload=name.encode(), table=tables_pb2.TableInfo(rows=count))
        for name, count in zip(names, rows, strict=True)
    ]
    parts = [record_field(record.SerializeToString()) for record in records]
    return b"".join(parts), write_u32([len(part) for part in parts])


def tables_of(frame: Frame) -> dict[int, record_pb2.Record]:
    """The tables of a frame, by index."""
    parts = enumerate(_parts(frame.body, frame.lengths_column))
    return {place: _record(part) for place, part in parts if part.startswith(_FIELD_TAG)}


def decode(body: bytes, lengths: bytes) -> list[str]:
    """The names of records."""
    return [
        (_record(part).payload if part.startswith(_FIELD_TAG) else part.rstrip(b"\0")).decode()
        for part in _parts(body, lengths)
    ]


def _parts(body: bytes, lengths: bytes) -> list[bytes]:
    return [body[start:end] for start, end in pairwise(accumulate(read_u32(lengths), initial=0))]


def _record(part: bytes) -> record_pb2.Record:
    return closed_pb2.RecordRun.FromString(part).records[0]


def names_of(frame: Frame) -> list[str]:
    """The names of a frame's records."""
    return decode(frame.body, frame.lengths_column)


def fate(stage: SimStage, name: str) -> Fate:
    """Return the outcome of the record at the stage."""
    if not stage.poison:
        return Fate.FINE
    number = checksum(name, f"fate {stage.name}")
    if number % stage.poison:
        return Fate.FINE
    worst = Fate.KILLER if stage.kills else Fate.NEVER_READY
    return (Fate.REJECTED, Fate.NEVER_READY, worst)[number // stage.poison % 3]


def outputs_of(stage: SimStage, name: str) -> list[str]:
    """Return up to two outputs of a transform for a record, occasionally a large one."""
    number = checksum(name, f"outputs {stage.name}") % 24
    if number == 23:
        return [f"{name}>{stage.name}.0!"]
    return [f"{name}>{stage.name}.{i}" for i in range((0, 1, 1, 1, 1, 2)[number % 6])]


def takes(edge: str, name: str) -> bool:
    """Whether a picky edge takes a record."""
    return checksum(name, f"edge {edge}") % 4 != 0


def route_of(stage: SimStage, name: str) -> str:
    """The route that a transform gives an output."""
    if not stage.routes:
        return ""
    choice = checksum(name, f"route {stage.name}") % (len(stage.targets) + 1)
    return ("", *stage.targets)[choice]


def is_large(name: str) -> bool:
    """Whether the record is above the limit."""
    return name.endswith("!")


def source_name(partition: str, index: int) -> str:
    """Name of a source record; one in 31 is above the limit."""
    name = f"{partition}/{index}"
    return f"{name}!" if checksum(name, "large") % 31 == 0 else name


def source_place(name: str) -> tuple[str, int]:
    """Partition and index of the source record that a record of this name was made of."""
    partition, _, index = name.split(">", maxsplit=1)[0].rstrip("!").partition("/")
    return partition, int(index.partition("~")[0])


def event_time_us(name: str) -> int:
    """Return the event time, out of order by up to `DISORDER_MS`. One in 41 is late."""
    partition, index = source_place(name)
    time_ms = 1_000_000 + 100 * index + checksum(partition, "skew") % 1_000
    time_ms -= checksum(name, "disorder") % DISORDER_MS
    return 1_000 * (time_ms - 60_000 * is_late(name))


def is_late(name: str) -> bool:
    """Whether a source record is older than its source has promised."""
    return checksum(name, "late") % 41 == 0


def key_of(name: str) -> int:
    """Return one of four key hashes, shared by all records derived from a source record."""
    return checksum(name.split(">", maxsplit=1)[0].rstrip("!"), "key") % 4 * 2_654_435_761


End = tuple[str, str]
"""(stage, record): a place where a record ends."""


def expected_ends(
    stages: dict[str, SimStage], stage: str, name: str, places: set[End]
) -> list[list[End]]:
    """Where a record that reaches `stage` must end.

    Args:
        stages: The pipeline.
        stage: Where it is.
        name: The record.
        places: Every place that it, or what is made of it, may reach is added here.

    Returns:
        For each end the places on the way to it. The end is reached if its last place was written
        or dead-lettered, or if any place before was dead-lettered.
    """
    here = stages[stage]
    places.add((stage, name))
    if here.kind == "sink":
        return [[(stage, name)]]
    if here.kind == "source":
        if is_large(name):
            return [[(stage, name)]]
        outputs = [name]
        way: list[End] = []
    else:
        outputs = outputs_of(here, name)
        way = [(stage, name)]
        if fate(here, name) is not Fate.FINE:
            return [way]
    ends: list[list[End]] = []
    for output in outputs:
        if is_large(output):
            places.add((stage, output))
            ends.append([*way, (stage, output)])
            continue
        route = route_of(here, output)
        for target in here.targets:
            edge = f"{stage}>{target}"
            if route not in ("", target) or (target in here.picky and not takes(edge, output)):
                continue
            ends += [[*way, *rest] for rest in expected_ends(stages, target, output, places)]
    return ends


def _padded(name: str) -> bytes:
    size = LARGE_BYTES if is_large(name) else len(name) + checksum(name, "size") % 24
    return name.encode().ljust(size, b"\0")
