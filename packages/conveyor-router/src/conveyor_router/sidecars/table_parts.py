"""One pipeline's part of the routing tables, built and serialized once for all its sidecars.

Parts are immutable. A new part reuses the objects of unchanged instances from the old one, so an
update costs little more than what changed. A `digest` is a 64-bit hash of what sidecars are sent,
and is identical on all routers of the same release.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from copy import copy
from functools import cached_property, partial
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from conveyor_grpc.convert.table import (
    brief_instance_message,
    head_message,
    instance_message,
    partition_message,
)
from conveyor_grpc.wire import table_pb2 as wire
from conveyor_raft.router import PartitionOwner, RouterState
from conveyor_registry import (
    InstanceFacts,
    PipelineFacts,
    TableInstance,
    seeks_of,
    table_instance,
    table_partition,
)

_DIGESTS = 1 << 64
_FRESH_PER_STEP, _SEEN_PER_STEP = 64, 1_024
"""The number of instances that one step serializes, and the number that it examines."""
_DEFLATED_MIN = 4_096
"""Deltas of at least this size are compressed."""
_DIFFERENCES_MAX = 8
"""The number of older versions for which a delta is cached."""

InstanceName = tuple[str, int]
"""Stage and index."""


class InstancePart:
    """One instance of a stage, with its cached serializations."""

    def __init__(self, facts: InstanceFacts) -> None:
        self.facts = facts
        self.name: InstanceName = (facts.row.stage, facts.row.index)
        self.sidecar_id = facts.row.sidecar_id

    @cached_property
    def instance(self) -> TableInstance:
        """The instance with its service's full description."""
        return table_instance(self.facts)

    @cached_property
    def brief(self) -> bytes:
        """The fields that other sidecars need, serialized as an entry of a `SharedDifference`."""
        message = brief_instance_message(self.instance)
        return wire.SharedDifference(instances=[message]).SerializeToString(deterministic=True)

    @cached_property
    def whole(self) -> bytes:
        """All fields, serialized as an entry of a `TablePipeline`."""
        message = instance_message(self.instance)
        return wire.TablePipeline(instances=[message]).SerializeToString(deterministic=True)

    @cached_property
    def digest(self) -> int:
        """The digest of `brief`."""
        return _digest(self.brief)

    def made_of(self, facts: InstanceFacts) -> bool:
        """Return whether this part was built from the same record objects."""
        mine = self.facts
        return (
            mine.row is facts.row
            and mine.sidecar is facts.sidecar
            and mine.service is facts.service
            and mine.leaving == facts.leaving
            and mine.stage == facts.stage
        )


class Shared(NamedTuple):
    """A serialized `SharedDifference`, compressed if it is large."""

    data: bytes
    deflated: bool = False


class StagePart:
    """The instances of one stage, by index.

    Attributes:
        digest: The sum of the instances' digests.
        witnesses: Up to two instances, preferably ones that are not leaving. They are sent to
            sidecars that only need to know whether the stage is running.
        size: See `TablePipeline.stage_sizes`.
    """

    def __init__(self, instances: list[InstancePart]) -> None:
        self.instances = instances
        self.digest = sum(part.digest for part in instances)
        staying = (
            part
            for part in instances
            if not (part.facts.leaving or part.facts.deserted or part.facts.canary)
        )
        self.witnesses = list(islice(staying, 2)) or instances[:2]
        stable = sum(not part.facts.canary for part in instances)
        self.size = 1 << max(0, stable - 1).bit_length()


class SharedTable:
    """The shared table data for all sidecars that run the same set of a pipeline's stages.

    It has every instance that they exchange records with, and the witnesses of the other stages.

    Attributes:
        digest: The digest of all the data. Never 0.
    """

    def __init__(self, head: bytes, near: Iterable[StagePart], far: Iterable[StagePart]) -> None:
        self._head = head
        self._near, self._far = list(near), list(far)
        total = _digest(head) + sum(stage.digest for stage in self._near)
        total += sum(part.digest for stage in self._far for part in stage.witnesses)
        self.digest = total % _DIGESTS or 1
        self._since: dict[int, Shared] = {}

    @cached_property
    def instances(self) -> dict[InstanceName, InstancePart]:
        """The instances, by stage and index."""
        parts = [part for stage in self._near for part in stage.instances]
        parts += [part for stage in self._far for part in stage.witnesses]
        return {part.name: part for part in parts}

    def since(self, old: SharedTable | None, known: int = 0) -> Shared:
        """Return the delta from what a sidecar already has, cached by the base's digest.

        Args:
            old: The data last sent on this stream, or None on a new stream.
            known: On a new stream, the digest that the sidecar reported, or 0.
        """
        upon = known if old is None else old.digest
        if upon == self.digest:
            return Shared(wire.SharedDifference(upon=upon, digest=upon).SerializeToString())
        if old is None:
            upon = 0
        found = self._since.get(upon)
        if found is None:
            if len(self._since) >= _DIFFERENCES_MAX:
                self._since.clear()
            found = self._since[upon] = _encoded(self._difference(old))
        return found

    def _difference(self, old: SharedTable | None) -> bytes:
        known: Mapping[InstanceName, InstancePart] = {} if old is None else old.instances
        rest = wire.SharedDifference(
            upon=0 if old is None else old.digest,
            digest=self.digest,
            gone=[
                wire.InstanceName(stage=stage, index=index)
                for stage, index in known.keys() - self.instances.keys()
            ],
        )
        if old is None or old._head != self._head:
            rest.head.MergeFromString(self._head)
        changed = [
            part.brief
            for name, part in self.instances.items()
            if (before := known.get(name)) is not part
            and (before is None or before.brief != part.brief)
        ]
        return b"".join([rest.SerializeToString(), *changed])


class PipelinePart:
    """The table data of one pipeline at one revision.

    Attributes:
        pipeline_id: The pipeline's ID.
        documents: The keys of the documents that its stages refer to, whether or not they exist.
        quarantined: Whether it has quarantined records.
        instances: The instances, sorted by stage and index.
        own: The instances, by sidecar. A sidecar that only hosts connectors has an empty list.
        owned: The source partitions, by sidecar.
    """

    def __init__(
        self, state: RouterState, facts: PipelineFacts, instances: Iterable[InstancePart]
    ) -> None:
        """Build a part from the current state and the instances from `renewed`."""
        self.pipeline_id = facts.record.pipeline_id
        self.phase = facts.record.phase
        self.documents = facts.document_keys
        quarantine = state.quarantine_of(self.pipeline_id)
        self.quarantined = bool(quarantine)
        hosted = facts.hosted
        self._hosts = {sidecar_id for one in hosted for sidecar_id in one.sidecar_ids}
        self._head_with = partial(
            head_message, facts.record, facts.documents, quarantine, hosted=hosted
        )
        self.head = self._head(state)
        self._neighbours = facts.neighbours
        self.instances = {part.name: part for part in instances}
        self.own: dict[str, list[InstancePart]] = {one: [] for one in self._hosts}
        stages: defaultdict[str, list[InstancePart]] = defaultdict(list)
        for part in self.instances.values():
            self.own.setdefault(part.sidecar_id, []).append(part)
            stages[part.name[0]].append(part)
        self._stages = {name: StagePart(parts) for name, parts in stages.items()}
        self.owned = _owned(state, self.pipeline_id)
        self._run: dict[str, frozenset[str]] = {}
        self._surroundings: dict[frozenset[str], SharedTable] = {}

    def _head(self, state: RouterState) -> bytes:
        head = self._head_with(seeks_of(state, self.pipeline_id))
        return head.SerializeToString(deterministic=True)

    def changed(
        self,
        state: RouterState,
        names: Collection[InstanceName],
        instances: Iterable[InstancePart],
        *,
        partitions: bool,
    ) -> PipelinePart:
        """Return the next part, when only some instances or the partitions have changed.

        Args:
            state: The state to read the partitions from.
            names: The instances that may have changed or been removed.
            instances: The parts for those that still exist.
            partitions: Whether the partitions may have changed.
        """
        new = copy(self)
        vars(new).pop("whole", None)
        new.instances = dict(self.instances)
        before = [self.instances[name] for name in names if name in self.instances]
        after = list(instances)
        new.instances.update((part.name, part) for part in after)
        if len(new.instances) > len(self.instances):
            new.instances = dict(sorted(new.instances.items()))
        for name in set(names) - {part.name for part in after}:
            new.instances.pop(name, None)
        new.own, new._run, new._stages = dict(self.own), dict(self._run), dict(self._stages)
        for sidecar_id in {part.sidecar_id for part in (*before, *after)}:
            kept = [part for part in self.own.get(sidecar_id, ()) if part.name not in names]
            kept += [part for part in after if part.sidecar_id == sidecar_id]
            new.own[sidecar_id] = sorted(kept, key=lambda part: part.name)
            new._run.pop(sidecar_id, None)
            if not kept and sidecar_id not in self._hosts:
                del new.own[sidecar_id]
        for stage in {name[0] for name in names}:
            parts = [part for name, part in new.instances.items() if name[0] == stage]
            new._stages[stage] = StagePart(parts)
            if not parts:
                del new._stages[stage]
        new._surroundings = {}
        if partitions:
            new.owned, new.head = _owned(state, self.pipeline_id), self._head(state)
        return new

    def surroundings(self, sidecar_id: str) -> SharedTable:
        """Return what a sidecar needs to know about the other instances."""
        run = self._run.get(sidecar_id)
        if run is None:
            run = frozenset(part.name[0] for part in self.own.get(sidecar_id, ()))
            self._run[sidecar_id] = run
        found = self._surroundings.get(run)
        if found is None:
            near = {one for stage in run for one in self._neighbours.get(stage, self._stages)}
            sizes = {
                name: stage.size
                for name, stage in self._stages.items()
                if name in run - near and stage.size > len(stage.witnesses)
            }
            found = self._surroundings[run] = SharedTable(
                self.head
                + wire.TablePipeline(stage_sizes=sizes).SerializeToString(deterministic=True),
                [stage for name, stage in self._stages.items() if name in near],
                [stage for name, stage in self._stages.items() if name not in near],
            )
        return found

    def runs_as(self, sidecar_id: str, old: PipelinePart) -> bool:
        """Return whether a sidecar's own instances are identical in the old part."""
        return self.own.get(sidecar_id) == old.own.get(sidecar_id)

    def differs_for(self, sidecar_id: str, old: PipelinePart) -> bool:
        """Return whether a sidecar that has the old part needs an update."""
        return (
            not self.runs_as(sidecar_id, old)
            or self.surroundings(sidecar_id).digest != old.surroundings(sidecar_id).digest
            or (self.owned is not old.owned and self._reads(sidecar_id) != old._reads(sidecar_id))
        )

    def _reads(self, sidecar_id: str) -> list[tuple[str, str, int, int, int, int, bool]]:
        """Return a sidecar's partition assignments, without their positions."""
        return [
            (
                row.stage,
                row.partition,
                row.number,
                row.term,
                row.index,
                row.replay_term,
                row.revoked_ms is not None,
            )
            for row in self.owned.get(sidecar_id, ())
        ]

    def concerned(self, old: PipelinePart | None) -> set[str]:
        """Return the sidecars that need an update when this part replaces the old one."""
        if old is None:
            return set(self.own)
        gone = old.own.keys() - self.own.keys()
        return gone | {one for one in self.own if self.differs_for(one, old)}

    def own_instances(self, sidecar_id: str) -> list[wire.StageInstance]:
        """Return the instances that a sidecar runs."""
        return [instance_message(part.instance) for part in self.own.get(sidecar_id, ())]

    def partitions(self, state: RouterState, sidecar_id: str) -> list[wire.SourcePartition] | None:
        """Return a sidecar's partitions with their current resume positions.

        Returns:
            None if the state has advanced since this part was built, so that the positions belong
                to another owner or another seek.
        """
        found = []
        for row in self.owned.get(sidecar_id, ()):
            present = state.partitions.get((row.pipeline_id, row.stage, row.partition))
            if present is None or (present.term, present.replay_term) != (
                row.term,
                row.replay_term,
            ):
                return None
            found.append(partition_message(table_partition(state, row, self.phase)))
        return found

    @cached_property
    def whole(self) -> bytes:
        """The serialized `TablePipeline`, without partitions."""
        return b"".join([self.head, *(part.whole for part in self.instances.values())])


def _encoded(data: bytes) -> Shared:
    if len(data) < _DEFLATED_MIN:
        return Shared(data)
    return Shared(zlib.compress(data, level=1), deflated=True)


def _owned(state: RouterState, pipeline_id: str) -> dict[str, list[PartitionOwner]]:
    found: dict[str, list[PartitionOwner]] = {}
    for row in state.partitions_of(pipeline_id):
        if row.owned:
            found.setdefault(row.sidecar_id, []).append(row)
    return found


def renewed(
    facts: Iterable[InstanceFacts], old: PipelinePart | None, found: list[InstancePart]
) -> Iterator[None]:
    """Append a part for each of `facts` to `found` in short steps, reusing those of `old`."""
    known: Mapping[InstanceName, InstancePart] = {} if old is None else old.instances
    fresh = 0
    for number, one in enumerate(facts, start=1):
        before = known.get((one.row.stage, one.row.index))
        part = _renewed(before, one)
        found.append(part)
        if part is not before:
            fresh += part.digest > 0
        if fresh >= _FRESH_PER_STEP or number % _SEEN_PER_STEP == 0:
            fresh = 0
            yield


def _renewed(old: InstancePart | None, facts: InstanceFacts) -> InstancePart:
    """Return the old part if it is still accurate, otherwise a new one."""
    if old is None:
        return InstancePart(facts)
    if old.made_of(facts):
        return old
    new = InstancePart(facts)
    if new.instance == old.instance:
        old.facts = facts
        return old
    return new


def _digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest())
