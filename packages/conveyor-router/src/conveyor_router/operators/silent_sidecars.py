"""Finds the sidecars whose contribution to a pipeline's status is stale or missing."""

from __future__ import annotations

from collections import defaultdict

from conveyor_grpc.wire.admin_pb2 import SilentSidecar
from conveyor_operations.overview.silence import SILENT_SHARE
from conveyor_raft.router import RouterState
from conveyor_router.control_plane import ControlPlane


class SilentSidecars:
    """The sidecars without a current report, computed once for all pipelines."""

    def __init__(self, plane: ControlPlane, state: RouterState) -> None:
        self._state = state
        self._silent_ms: dict[str, int | None] = {}
        self._letters: defaultdict[str, dict[str, int]] = defaultdict(dict)
        """Dead letter counts, by pipeline and sidecar."""
        now_ms, limit_ms = plane.now_ms(), SILENT_SHARE * plane.options.sidecar_lease_ms
        reports = {name: plane.counters.report(name) for name in state.sidecars}
        for name, report in reports.items():
            if report is None:
                self._silent_ms[name] = None
        for name, report in (plane.counters.removed_with_letters(now_ms) | reports).items():
            if report is None or (name in reports and now_ms - report.heard_ms <= limit_ms):
                continue
            self._silent_ms[name] = max(0, now_ms - report.heard_ms)
            for held in report.dead_letters:
                if held.records:
                    self._letters[held.pipeline][name] = held.records

    def of(self, pipeline: str) -> list[SilentSidecar]:
        """Return the silent sidecars that run a pipeline's stages or hold its dead letters."""
        if not self._silent_ms:
            return []
        stages: defaultdict[str, set[str]] = defaultdict(set)
        for row in self._state.instances_of(pipeline):
            if row.sidecar_id in self._silent_ms:
                stages[row.sidecar_id].add(row.stage)
        letters = self._letters.get(pipeline, {})
        return [
            SilentSidecar(
                sidecar_id=name,
                silent_ms=self._silent_ms[name],
                stages=sorted(stages[name]),
                dead_letters=letters.get(name, 0),
                removed=name not in self._state.sidecars,
            )
            for name in sorted(stages.keys() | letters.keys())
        ]
