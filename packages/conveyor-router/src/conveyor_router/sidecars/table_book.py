"""The routing data of all pipelines at one revision, updated from the replicated state.

Changes are read from the state's history, and only the affected pipelines are rebuilt. The work
runs in short steps, between which the state may advance, and the results are published atomically.
A reader that does not await therefore always sees the tables of a single `revision`.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import cast

from conveyor_raft.router import InstanceAssignment, RouterState, Table
from conveyor_raft.router.keys import Key
from conveyor_registry import PipelineFacts
from conveyor_router.sidecars.table_parts import InstanceName, InstancePart, PipelinePart, renewed

_log = logging.getLogger(__name__)

_PASSES_MAX = 4
"""The last of these passes runs without yielding, so that catching up always finishes."""


@dataclass(slots=True)
class _Work:
    """The parts of a pipeline to rebuild: everything, or some instances and the partitions."""

    everything: bool = False
    instances: set[InstanceName] = field(default_factory=set)
    partitions: bool = False


class TableBook:
    """The data from which all sidecars' tables are built.

    Attributes:
        revision: The table revision of all data here.
        parts: The data of each pipeline.
        boots: The boot ID of each registered sidecar.
        looked_at: The total number of pipeline rebuilds.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.parts: dict[str, PipelinePart] = {}
        self.boots: dict[str, str] = {}
        self.looked_at = 0
        self._seen = -1
        self._dirty: dict[str, _Work] = {}
        self._failed: set[str] = set()
        self._moved: set[str] = set()
        self._homes: dict[str, str] = {}
        self._users: defaultdict[tuple[str, str, str], set[str]] = defaultdict(set)
        self._places: defaultdict[str, set[str]] = defaultdict(set)

    def pipelines_of(self, sidecar_id: str) -> list[str]:
        """Return the sorted IDs of the pipelines in a sidecar's table."""
        return sorted(self._places.get(sidecar_id, ()))

    def catch_up(self, state: RouterState, concerned: set[str]) -> Iterator[None]:
        """Catch up with the state in short steps, and publish the result in the last one.

        Args:
            state: The live state, which may advance between steps.
            concerned: Receives the IDs of the sidecars whose tables changed.
        """
        staged: dict[str, PipelinePart | None] = {}
        for number in range(_PASSES_MAX):
            self._note(state)
            if not self._dirty:
                break
            work, self._dirty = self._dirty, {}
            for pipeline_id, what in work.items():
                try:
                    for _ in self._make(state, pipeline_id, what, staged):
                        if number < _PASSES_MAX - 1:
                            yield
                except Exception:  # The other pipelines' sidecars still need their tables.
                    _log.exception(
                        "cannot update the tables of pipeline %s; its sidecars keep their "
                        "current ones",
                        pipeline_id,
                    )
                    self._failed.add(pipeline_id)
        self._put_in_force(state, staged, concerned)

    def _make(
        self,
        state: RouterState,
        pipeline_id: str,
        what: _Work,
        staged: dict[str, PipelinePart | None],
    ) -> Iterator[None]:
        """Stage a rebuilt part. Concurrent changes are handled in the next pass."""
        self.looked_at += 1
        record = state.pipelines.get(pipeline_id)
        if record is None:
            staged[pipeline_id] = None
            return
        old = staged.get(pipeline_id) or self.parts.get(pipeline_id)
        facts = PipelineFacts(state, record)
        some = None if what.everything or old is None else facts.some(what.instances)
        instances: list[InstancePart] = []
        yield from renewed(list(facts.instances() if some is None else some), old, instances)
        if some is None or old is None:
            staged[pipeline_id] = part = PipelinePart(state, facts, instances)
            for key in part.documents:
                self._users[key].add(pipeline_id)
        else:
            staged[pipeline_id] = old.changed(
                state, what.instances, instances, partitions=what.partitions
            )
        yield

    def _put_in_force(
        self, state: RouterState, staged: dict[str, PipelinePart | None], concerned: set[str]
    ) -> None:
        for sidecar_id in self._moved:
            sidecar = state.sidecars.get(sidecar_id)
            boot_id = None if sidecar is None else sidecar.boot_id
            if self.boots.get(sidecar_id) != boot_id:
                concerned.add(sidecar_id)
            if boot_id is None:
                self.boots.pop(sidecar_id, None)
            else:
                self.boots[sidecar_id] = boot_id
        self._moved.clear()
        for pipeline_id, part in staged.items():
            self._replace(pipeline_id, part, concerned)
        self.revision = state.table_revision

    def _replace(self, pipeline_id: str, part: PipelinePart | None, concerned: set[str]) -> None:
        old = self.parts.get(pipeline_id)
        before = set() if old is None else old.own.keys()
        after = set() if part is None else part.own.keys()
        for sidecar_id in before - after:
            self._places[sidecar_id].discard(pipeline_id)
            if not self._places[sidecar_id]:
                del self._places[sidecar_id]
        for sidecar_id in after - before:
            self._places[sidecar_id].add(pipeline_id)
        gone = frozenset() if old is None else old.documents
        for key in gone - (frozenset() if part is None else part.documents):
            self._users[key].discard(pipeline_id)
            if not self._users[key]:
                del self._users[key]
        if part is None:
            self.parts.pop(pipeline_id, None)
            concerned.update(before)
        else:
            self.parts[pipeline_id] = part
            concerned.update(part.concerned(old))

    # Change tracking

    def _note(self, state: RouterState) -> None:
        """Mark the pipelines that need rebuilding."""
        if state.revision == self._seen:
            return
        for pipeline_id in self._failed:
            self._work(pipeline_id).everything = True
        self._failed.clear()
        seen, self._seen = self._seen, state.revision
        changes = state.changes_since(seen) if seen >= 0 else None
        touched = state.touched_since(seen) if seen >= 0 and changes is None else None
        if changes is not None:
            for change in changes:
                self._note_change(state, change.table, change.key)
        elif touched is not None:  # After a burst, only the less detailed history remains.
            for table, key in touched:
                self._note_change(state, table, key)
            quarantined = {key[0] for key in state.quarantine}
            quarantined |= {one for one, part in self.parts.items() if part.quarantined}
            for pipeline_id in quarantined:
                self._work(pipeline_id).everything = True
        else:
            everything = dict.fromkeys([*state.pipelines, *self.parts])
            self._dirty = {pipeline_id: _Work(everything=True) for pipeline_id in everything}
            self._moved = {*state.sidecars, *self.boots}
            self._homes = {one.service_id: one.sidecar_id for one in state.services.values()}

    def _work(self, pipeline_id: str) -> _Work:
        return self._dirty.setdefault(pipeline_id, _Work())

    def _note_change(self, state: RouterState, table: Table, key: Key) -> None:
        if table is Table.PIPELINES:
            self._work(str(key)).everything = True
        elif table is Table.QUARANTINE:
            self._work(str(key[0])).everything = True
        elif table is Table.MANIFESTS:
            for pipeline_id in self._users.get(cast(tuple[str, str, str], key), ()):
                self._work(pipeline_id).everything = True
        elif table is Table.PARTITIONS:
            self._work(str(key[0])).partitions = True
        elif table is Table.INSTANCES:
            pipeline_id, stage, index = cast(tuple[str, str, int], key)
            self._work(pipeline_id).instances.add((stage, index))
        elif table is Table.SIDECARS:
            self._moved.add(str(key))
            self._note_instances(state.instances_on(str(key)))
        elif table is Table.SERVICES:
            service_id = str(key)
            service = state.services.get(service_id)
            homes = {self._homes.pop(service_id, "")}
            if service is not None:
                self._homes[service_id] = service.sidecar_id
                homes.add(service.sidecar_id)
            for home in homes:
                if rows := state.instances_on(home):
                    self._note_instances(row for row in rows if row.service_id == service_id)

    def _note_instances(self, rows: Iterable[InstanceAssignment]) -> None:
        for row in rows:
            self._work(row.pipeline_id).instances.add((row.stage, row.index))
