"""`RouterState`: the routers' replicated state, in dictionaries of frozen records.

The state machine is the only writer, and all readers share its event loop. A reader therefore sees
a consistent state until it awaits.

Every change goes through `put` or `drop`. These maintain the secondary indexes, an undo journal for
rolling back a rejected command (`begin`, `roll_back`), and a bounded history for watchers
(`changes_since`). Indexes and history are derived data and are not part of snapshots. A snapshot is
canonical JSON with every table sorted by key, so replicas with equal states have equal bytes.

`revision` is the log index of the last entry that changed anything. `table_revision` is that of the
last entry that affects the sidecars' tables, which the positions of running partitions and consumer
groups do not. Lease renewals change neither. The history omits positions.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, TypeVar, cast

from pydantic import TypeAdapter, ValidationError

from conveyor_raft.router import levels
from conveyor_raft.router.checkpoints import Checkpoints
from conveyor_raft.router.history import Change, History, Subject, Touched
from conveyor_raft.router.keys import (
    CheckpointKey,
    InstanceKey,
    Key,
    ManifestKey,
    PartitionKey,
    QuarantineKey,
    Table,
)
from conveyor_raft.router.records import (
    CheckpointRecord,
    GroupRecord,
    InstanceAssignment,
    JoinTokenRecord,
    LocationRecord,
    ManifestRecord,
    PartitionOwner,
    PipelinePhase,
    PipelineRecord,
    PositionRecord,
    QuarantinedRecord,
    Record,
    RevokedIdentity,
    ServiceRecord,
    SidecarRecord,
    TermFloor,
    WaitingPart,
)
from conveyor_raft.router.stage_partitions import StagePartitions
from conveyor_raft.router.unreadable import SnapshotRefused

SNAPSHOT_VERSION = 1
"""The format's version. A snapshot also records the feature level needed to read it."""

R = TypeVar("R", bound=Record)


_ROWS: dict[Table, type[Any]] = {
    Table.SERVICES: ServiceRecord,
    Table.SIDECARS: SidecarRecord,
    Table.LOCATIONS: LocationRecord,
    Table.MANIFESTS: ManifestRecord,
    Table.PIPELINES: PipelineRecord,
    Table.INSTANCES: InstanceAssignment,
    Table.PARTITIONS: PartitionOwner,
    Table.POSITIONS: PositionRecord,
    Table.GROUPS: GroupRecord,
    Table.CHECKPOINTS: CheckpointRecord,
    Table.QUARANTINE: QuarantinedRecord,
    Table.FLOORS: TermFloor,
    Table.WAITING_PARTS: WaitingPart,
    Table.JOIN_TOKENS: JoinTokenRecord,
    Table.REVOKED: RevokedIdentity,
}
_TABLES: dict[type[Any], Table] = {row: table for table, row in _ROWS.items()}
_CODECS: dict[Table, TypeAdapter[Any]] = {
    table: TypeAdapter(tuple[row, ...])  # type: ignore[valid-type]
    for table, row in _ROWS.items()
}
_QUIET = frozenset(
    {
        Table.POSITIONS,
        Table.GROUPS,
        Table.CHECKPOINTS,
        Table.WAITING_PARTS,
        Table.JOIN_TOKENS,
        Table.REVOKED,
    }
)
"""The tables whose changes do not require rebuilding the sidecars' tables."""
_FREQUENT = frozenset({Table.POSITIONS, Table.CHECKPOINTS, Table.WAITING_PARTS})
"""The tables left out of the history, because their changes would crowd out all others."""
_SUBJECTS = frozenset({Table.SERVICES, Table.SIDECARS, Table.MANIFESTS, Table.PIPELINES})
"""The tables whose rows are reported as touched individually."""
_OF_PIPELINES = frozenset({Table.INSTANCES, Table.PARTITIONS})
"""The tables whose rows touch their pipeline. Their keys start with its ID."""

_LISTED = frozenset({Table.POSITIONS, Table.QUARANTINE})
"""The tables that are indexed by pipeline. Their keys start with its ID."""


_KEYS: dict[type[Any], Callable[[Any], Key]] = {
    ServiceRecord: attrgetter("service_id"),
    SidecarRecord: attrgetter("sidecar_id"),
    LocationRecord: attrgetter("location"),
    ManifestRecord: attrgetter("kind", "namespace", "name"),
    PipelineRecord: attrgetter("pipeline_id"),
    InstanceAssignment: attrgetter("pipeline_id", "stage", "index"),
    PartitionOwner: attrgetter("pipeline_id", "stage", "partition"),
    PositionRecord: attrgetter("pipeline_id", "stage", "partition"),
    GroupRecord: attrgetter("group_id"),
    CheckpointRecord: attrgetter("kind", "owner_id", "partition"),
    QuarantinedRecord: attrgetter("pipeline_id", "stage", "fingerprint"),
    TermFloor: lambda _: "",
    JoinTokenRecord: attrgetter("token_id"),
    RevokedIdentity: attrgetter("identity"),
    WaitingPart: lambda part: (part.batch_id, "", part.number),
}


def key_of(record: Record) -> Key:
    """Return the key of a record within its table."""
    return _KEYS[type(record)](record)


@dataclass(slots=True)
class _Undo:
    table: Table
    key: Key
    old: Record | None
    quiet: bool = False
    reason: str = ""


@dataclass(slots=True)
class RouterState:
    """The routers' replicated state. Read its dictionaries, but never modify them."""

    services: dict[str, ServiceRecord] = field(default_factory=dict)
    sidecars: dict[str, SidecarRecord] = field(default_factory=dict)
    service_locations: dict[str, LocationRecord] = field(default_factory=dict)
    manifests: dict[ManifestKey, ManifestRecord] = field(default_factory=dict)
    pipelines: dict[str, PipelineRecord] = field(default_factory=dict)
    instances: dict[InstanceKey, InstanceAssignment] = field(default_factory=dict)
    partitions: dict[PartitionKey, PartitionOwner] = field(default_factory=dict)
    positions: dict[PartitionKey, PositionRecord] = field(default_factory=dict)
    groups: dict[str, GroupRecord] = field(default_factory=dict)
    checkpoint_records: dict[CheckpointKey, CheckpointRecord] = field(default_factory=dict)
    quarantine: dict[QuarantineKey, QuarantinedRecord] = field(default_factory=dict)
    floors: dict[str, TermFloor] = field(default_factory=dict)
    revision: int = 0
    table_revision: int = 0
    _journal: list[_Undo] = field(default_factory=list, repr=False)
    history: History = field(default_factory=History, repr=False)
    waiting_parts: dict[InstanceKey, WaitingPart] = field(default_factory=dict)
    join_tokens: dict[str, JoinTokenRecord] = field(default_factory=dict)
    revoked: dict[str, RevokedIdentity] = field(default_factory=dict)
    touched: Touched = field(default_factory=Touched, repr=False)
    _pipeline_instances: dict[str, set[InstanceKey]] = field(
        default_factory=lambda: defaultdict(set), repr=False
    )
    _partitions: StagePartitions = field(default_factory=StagePartitions, repr=False)
    _listed: dict[tuple[Table, str], set[Any]] = field(
        default_factory=lambda: defaultdict(set), repr=False
    )
    """Keys by table and pipeline."""
    _sidecar_instances: dict[str, set[InstanceKey]] = field(
        default_factory=lambda: defaultdict(set), repr=False
    )
    _ending: dict[Table, set[Key]] = field(default_factory=lambda: defaultdict(set), repr=False)
    _sidecar_locations: dict[str, set[str]] = field(
        default_factory=lambda: defaultdict(set), repr=False
    )
    latest_ms: int = field(default=0, compare=False, repr=False)
    """The time of the latest command, or 0 if there was none since the state was loaded."""
    _rows: dict[Table, dict[Any, Any]] = field(init=False, compare=False, repr=False)
    """The dictionaries above, by table."""

    def __post_init__(self) -> None:
        self._rows = {table: getattr(self, table.value) for table in Table}

    # Reading

    def instances_of(self, pipeline_id: str, stage: str | None = None) -> list[InstanceAssignment]:
        """Return the stage instances of a pipeline or of one stage, by stage and index."""
        keys = sorted(self._pipeline_instances.get(pipeline_id, ()))
        return [self.instances[key] for key in keys if stage is None or key[1] == stage]

    def partitions_of(self, pipeline_id: str, stage: str | None = None) -> list[PartitionOwner]:
        """Return the source partitions of a pipeline or of one stage, by stage and number."""
        return self._partitions.of(pipeline_id, stage)

    def instances_on(self, sidecar_id: str) -> list[InstanceAssignment]:
        """Return the stage instances that a sidecar runs."""
        keys = self._sidecar_instances.get(sidecar_id)
        return [self.instances[key] for key in sorted(keys)] if keys else []

    def count_on(self, sidecar_id: str) -> int:
        """Return the number of stage instances that a sidecar runs."""
        return len(self._sidecar_instances.get(sidecar_id, ()))

    @property
    def draining_pipelines(self) -> list[PipelineRecord]:
        """The pipelines that are draining."""
        return [self.pipelines[cast(str, key)] for key in self._ending[Table.PIPELINES]]

    @property
    def draining_sidecars(self) -> list[SidecarRecord]:
        """The sidecars that are draining."""
        return [self.sidecars[cast(str, key)] for key in self._ending[Table.SIDECARS]]

    @property
    def revoked_partitions(self) -> list[PartitionOwner]:
        """The source partitions that their owners must release."""
        return [self.partitions[cast(PartitionKey, key)] for key in self._ending[Table.PARTITIONS]]

    def locations_of(self, sidecar_id: str) -> list[LocationRecord]:
        """Return the service locations that a sidecar holds."""
        keys = sorted(self._sidecar_locations.get(sidecar_id, ()))
        return [self.service_locations[key] for key in keys]

    def positions_of(self, pipeline_id: str) -> list[PositionRecord]:
        """Return a pipeline's positions, sorted by stage, partition number and name."""
        number = {(row.stage, row.partition): row.number for row in self.partitions_of(pipeline_id)}
        rows = [self.positions[key] for key in self._listed.get((Table.POSITIONS, pipeline_id), ())]
        return sorted(
            rows,
            key=lambda row: (
                row.stage,
                number.get((row.stage, row.partition), len(number)),
                row.partition,
            ),
        )

    def quarantine_of(self, pipeline_id: str) -> list[QuarantinedRecord]:
        """Return a pipeline's quarantined records, oldest first."""
        keys = self._listed.get((Table.QUARANTINE, pipeline_id), ())
        rows = [self.quarantine[key] for key in keys]
        return sorted(rows, key=lambda row: (row.revision, row.stage, row.fingerprint))

    @property
    def checkpoints(self) -> Checkpoints:
        """The progress of consumer groups and of readers outside pipelines."""
        return Checkpoints(self.checkpoint_records, self.groups)

    @property
    def term_floor(self) -> int:
        """The term above which all new instances and partitions start."""
        floor = self.floors.get("")
        return 0 if floor is None else floor.term

    def changes_since(self, revision: int) -> Sequence[Change] | None:
        """Return the changes after a revision, oldest first, or None if it is too old."""
        return self.history.since(revision)

    def newest_changes(self, count: int) -> Sequence[Change]:
        """Return the last `count` changes, newest first."""
        return self.history.newest(count)

    def touched_since(self, revision: int) -> Sequence[Subject] | None:
        """Return the objects that changed after a revision, or None if it is too old.

        Each service, sidecar, manifest and pipeline is reported once. A pipeline is touched by its
        own record, its stage instances, its source partitions, and positions that finish or are
        removed, but not by positions that advance.
        """
        return self.touched.since(revision)

    def begin_history(self, revision: int) -> None:
        """Discard the history, so that readers of earlier revisions re-read everything."""
        self.history.begin(revision)
        self.touched.begin(revision)

    # Writing, for `apply` only

    def put(self, record: Record, *, quiet: bool = False) -> bool:
        """Create or replace a record. A `quiet` change does not advance any revision.

        Returns:
            Whether the record differs from the stored one.
        """
        table, key = _TABLES[type(record)], key_of(record)
        rows = self._rows[table]
        old = rows.get(key)
        if old == record:
            return False
        self._journal.append(_Undo(table, key, old, quiet=quiet))
        self._write(table, key, record)
        return True

    def drop(self, record: Record, reason: str = "") -> None:
        """Remove an existing record. The history keeps the reason."""
        table, key = _TABLES[type(record)], key_of(record)
        self._journal.append(_Undo(table, key, self._rows[table][key], reason=reason))
        self._write(table, key, None)

    def raise_floor(self, term: int) -> None:
        """Raise the term floor to the term of an object that is being removed."""
        if term > self.term_floor:
            self.put(TermFloor(term=term))

    def begin(self) -> int:
        """Return a mark for `roll_back`."""
        return len(self._journal)

    def roll_back(self, mark: int) -> None:
        """Undo everything since the mark."""
        while len(self._journal) > mark:
            undo = self._journal.pop()
            self._write(undo.table, undo.key, undo.old)

    def commit(self, index: int, timestamp_ms: int) -> bool:
        """Finish an entry by advancing the revisions and recording its changes.

        Returns:
            Whether the entry advanced the revision.
        """
        self.latest_ms = timestamp_ms
        first: dict[tuple[Table, Key], Record | None] = {}
        reasons: dict[tuple[Table, Key], str] = {}
        for undo in self._journal:
            if not undo.quiet:
                where = undo.table, undo.key
                first.setdefault(where, undo.old)
                if undo.reason:
                    reasons[where] = undo.reason
        self._journal.clear()
        changed = False
        for (table, key), old in first.items():
            new = self._rows[table].get(key)
            if new == old:
                continue
            changed = True
            self.revision = index
            if table not in _QUIET:
                self.table_revision = index
            subject = _subject_of(table, key, old, new)
            if subject is not None:
                self.touched.touch(subject, index)
            if table not in _FREQUENT and not _is_offset_commit(old, new):
                why = reasons.get((table, key), "") if new is None else _reason_of(new)
                self.history.remember(
                    Change(
                        index,
                        timestamp_ms,
                        table,
                        key,
                        old is None,
                        new is None,
                        why,
                        _listed_as(old),
                    )
                )
        return changed

    def _write(self, table: Table, key: Key, record: Record | None) -> None:
        rows = self._rows[table]
        old = rows.pop(key, None) if record is None else rows.get(key)
        if old is not None:
            self._unindex(old, replaced=record is not None)
        if record is not None:
            rows[key] = record
            self._index(record)
        if table in _LISTED and (old is None) is not (record is None):
            if record is None:
                _remove(self._listed, (table, key[0]), key)
            else:
                self._listed[table, key[0]].add(key)

    def _index(self, record: Record) -> None:
        if isinstance(record, InstanceAssignment):
            key = (record.pipeline_id, record.stage, record.index)
            self._pipeline_instances[record.pipeline_id].add(key)
            self._sidecar_instances[record.sidecar_id].add(key)
        elif isinstance(record, PartitionOwner):
            self._partitions.put(record)
        elif isinstance(record, LocationRecord):
            self._sidecar_locations[record.sidecar_id].add(record.location)
        if _ends(record):
            self._ending[_TABLES[type(record)]].add(key_of(record))

    def _unindex(self, record: Record, *, replaced: bool) -> None:
        if isinstance(record, InstanceAssignment):
            key = (record.pipeline_id, record.stage, record.index)
            _remove(self._pipeline_instances, record.pipeline_id, key)
            _remove(self._sidecar_instances, record.sidecar_id, key)
        elif isinstance(record, PartitionOwner):
            if not replaced:
                self._partitions.drop(record)
        elif isinstance(record, LocationRecord):
            _remove(self._sidecar_locations, record.sidecar_id, record.location)
        if _ends(record):
            self._ending[_TABLES[type(record)]].discard(key_of(record))

    # Copies

    def records(self) -> Sequence[Record]:
        """Return a point-in-time list of all records, which any thread may read."""
        return [record for table in Table for record in self._rows[table].values()]

    @classmethod
    def of(
        cls, records: Iterable[Record], revision: int = 0, table_revision: int = 0
    ) -> RouterState:
        """Build an independent state from records."""
        state = cls(revision=revision, table_revision=table_revision)
        for record in records:
            state._write(_TABLES[type(record)], key_of(record), record)
        # Earlier changes are unknown, so watchers must list everything again.
        state.begin_history(revision)
        return state

    # Snapshots

    def to_bytes(self) -> bytes:
        """Return the canonical encoding of the whole state."""
        level, tables = levels.FIRST, {}
        for table, codec in _CODECS.items():
            rows = tuple(_sorted(self._rows[table]))
            since = levels.TABLES.get(table.value, levels.FIRST)
            if since > levels.FIRST and not rows:
                continue
            tables[table.value] = written = codec.dump_python(rows, mode="json")
            level = max(level, since)
            if later := levels.later_fields(levels.RECORD_FIELDS, table.value):
                for row, data in zip(rows, written, strict=True):
                    level = max(level, levels.level_of_fields(row, later))
                    levels.leave_out_unused(data, later)
        whole = {
            "version": level,
            "revision": self.revision,
            "table_revision": self.table_revision,
            "tables": tables,
        }
        return json.dumps(whole, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> RouterState:
        """Decode a snapshot, or raise `SnapshotRefused`."""
        try:
            whole = json.loads(data)
            if not levels.FIRST <= whole["version"] <= levels.NEWEST:
                raise SnapshotRefused(
                    f"the snapshot has version {whole['version']!r}, but this release supports "
                    f"{levels.NEWEST}; upgrade this node"
                )
            records = (
                record
                for name, rows in whole["tables"].items()
                # Pydantic decodes base64 only when it validates JSON text.
                for record in _CODECS[Table(name)].validate_json(json.dumps(rows))
            )
            return cls.of(records, whole["revision"], whole["table_revision"])
        except (KeyError, TypeError, AttributeError, ValidationError) as error:
            raise SnapshotRefused(f"not a snapshot of the router's state: {error}") from error
        except ValueError as error:
            if isinstance(error, SnapshotRefused):
                raise
            raise SnapshotRefused(f"not a snapshot of the router's state: {error}") from error


def _remove(index: dict[Any, set[Any]], owner: Any, key: Any) -> None:
    keys = index[owner]
    keys.discard(key)
    if not keys:
        del index[owner]


def _ends(record: Record) -> bool:
    """Return whether a record is draining or revoked."""
    match record:
        case PartitionOwner():
            return record.revoked_ms is not None
        case SidecarRecord():
            return record.draining
        case PipelineRecord():
            return record.phase is PipelinePhase.DRAINING
        case _:
            return False


def _subject_of(table: Table, key: Key, old: Record | None, new: Record | None) -> Subject | None:
    """Return the object that a record's change touches, or None."""
    if table in _SUBJECTS:
        return table, key
    if table in _OF_PIPELINES or (
        table is Table.POSITIONS and _finished(old) is not _finished(new)
    ):
        return Table.PIPELINES, key[0]
    return None


def _is_offset_commit(old: Record | None, new: Record | None) -> bool:
    return (
        isinstance(old, GroupRecord)
        and isinstance(new, GroupRecord)
        and old.revision == new.revision
    )


def _listed_as(record: Record | None) -> tuple[str, str, Mapping[str, str]] | None:
    if isinstance(record, ServiceRecord):
        return record.namespace, record.service_name, record.labels
    return None


def _finished(record: Record | None) -> bool:
    return isinstance(record, PositionRecord) and record.finished


def _reason_of(record: Record) -> str:
    match record:
        case ServiceRecord() | SidecarRecord():
            return record.health_reason
        case PipelineRecord():
            return record.reason
        case _:
            return ""


def _sorted(rows: Mapping[Key, Record]) -> Iterable[Record]:
    return (rows[key] for key in sorted(rows))
