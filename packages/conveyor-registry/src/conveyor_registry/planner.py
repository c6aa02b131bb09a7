"""The planner, which decides which services run which stages and partitions.

After each change to the replicated state, the leader proposes the commands that `plan` returns. The
function is pure: the same state, observations and time give the same commands, so it can also be
run on a hypothetical state. Routers use `Replanner`, which gives the same result but replans only
the affected pipelines.

Invariants:

- All decisions about one pipeline form one atomic batch. A batch based on stale state is rejected
  as a whole and planned again. A batch is split only if it is too large for one log entry
  (`core/entries`).
- As little as possible moves. Stage instances stay on usable services (`core/placement`), and
  source partitions stay with their instances as far as an even distribution allows
  (`core/assignors`).
- Plans converge: after a plan has been applied, planning again returns nothing.
- A source partition is taken from a live owner only after all records read from it are acknowledged
  and committed (`core/handover`). A source instance is removed once it owns no such partition.
  Instances of other stages are removed after their in-flight records are acknowledged, whether
  their sidecar is draining or the parallelism was reduced. The remaining instances keep running
  meanwhile.
- A pipeline starts reading once every stage has an instance. If it loses a stage later, it keeps
  running and reports this in its reason. Its other branches continue, and the edge to the missing
  stage applies its slow-consumer policy.
- A connector stage first gets hosts, which then register its services (`core/hosting`).
- A push source has no partitions here. Each instance takes the records pushed to its own sidecar,
  under the instance's term, and has no position to commit.
- A pipeline goes through the phases Pending, Running, Draining and Stopped. It is Completed when
  every partition of every source stage is bounded and recorded as finished.
"""

from __future__ import annotations

import contextlib

from conveyor_raft.router import InstanceAssignment, RouterCommand, RouterState
from conveyor_registry.core.entries import entries
from conveyor_registry.core.handover import HandOver
from conveyor_registry.core.load import Load
from conveyor_registry.core.matching import Matcher, parsed_pipeline
from conveyor_registry.core.observations import Observations
from conveyor_registry.core.pipeline_steps import PipelineSteps
from conveyor_registry.core.stage_versions import departing
from conveyor_registry.model import DocumentRefused


def plan(
    state: RouterState, observations: Observations | None = None, now_ms: int = 0
) -> list[RouterCommand]:
    """Return the commands to propose now, usually one batch per pipeline that changes.

    Args:
        state: The replicated state.
        observations: What the leader has learnt from heartbeats, which is not replicated.
        now_ms: The wall-clock time, comparable with log timestamps. It is used only for drain
            timeouts.
    """
    seen = observations or Observations()
    matcher, load = Matcher(state), Load(state)
    hand_over = HandOver(state, seen.released, now_ms - seen.drain_max_ms, seen.worked_off)
    commands: list[RouterCommand] = []
    for _, record in sorted(state.pipelines.items()):
        steps = PipelineSteps(state, record, matcher, load, hand_over)
        commands += entries(steps.plan(seen, now_ms))
        load.end()
    return commands


def instances_too_many(state: RouterState) -> list[InstanceAssignment]:
    """Return the instances that exceed their stage's `parallelism` or run an unused version."""
    found: list[InstanceAssignment] = []
    for record in state.pipelines.values():
        if not record.enabled or record.deleting:
            continue
        rows = state.instances_of(record.pipeline_id)
        with contextlib.suppress(DocumentRefused):
            surplus = departing(state, record, parsed_pipeline(record.manifest), rows)
            found += [row for row in rows if (row.stage, row.index) in surplus]
    return found
