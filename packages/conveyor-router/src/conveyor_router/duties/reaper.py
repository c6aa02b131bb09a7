"""Expires leases: unhealthy after one lease without a heartbeat, removed after two more.

`Liveness` decides from the leader's memory of heartbeats, and the decision is proposed so that
every router records the same expiry. A successful proposal also proves that the leader still has a
quorum, which the guard against mass expiry waits for.

This duty also releases quarantined records after the default retention period of dead letters,
because the service may have been fixed by then.
"""

from __future__ import annotations

import asyncio
import logging

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_router.control_plane import ControlPlane

STALL_MIN_MS = 100
"""A check that is later than this indicates that the process was overloaded or suspended."""
QUARANTINE_KEEP_MS = 7 * 24 * 3_600_000

_log = logging.getLogger(__name__)


async def reap(plane: ControlPlane, interval_s: float) -> None:
    """Check all leases every `interval_s` while this node is the leader.

    Leases are extended by the delay of a late check, because heartbeats were delayed too.
    """
    while True:
        due_ms = plane.now_ms() + round(interval_s * 1_000)
        await asyncio.sleep(interval_s)
        now_ms = plane.now_ms()
        if now_ms - due_ms > STALL_MIN_MS:
            plane.liveness.excuse(now_ms - due_ms, now_ms)
        await reap_once(plane)


async def reap_once(plane: ControlPlane) -> None:
    """Check all leases once and propose the resulting changes."""
    state = await plane.node.state()
    plane.counters.keep_only(state.sidecars, state.pipelines, plane.wall_ms())
    plane.audit.keep_only(state.sidecars, state.pipelines, plane.wall_ms())
    held_before = bool(plane.liveness.held)
    commands = plane.liveness.decide(state, plane.now_ms(), plane.wall_ms())
    commands = [*commands, *_releases(state, plane.wall_ms() - QUARANTINE_KEEP_MS)]
    if plane.liveness.held:
        if not held_before:
            _log.warning("delaying lease expiries: %s", plane.liveness.held[0].reason)
        commands = [*commands, RouterCommand.Noop()]
    for command in commands:
        try:
            await plane.propose(command)
        except CommandRejected as refusal:
            # The state changed in the meantime, for example because the sidecar returned. The next
            # check decides again.
            _log.info("a lease decision was outdated and has been rejected: %s", refusal)
        else:
            plane.liveness.confirm_quorum()


def _releases(state: RouterState, before_ms: int) -> list[RouterCommand]:
    """Return the commands that release records quarantined before `before_ms`."""
    old: dict[str, list[str]] = {}
    for record in state.quarantine.values():
        if record.since_ms < before_ms:
            old.setdefault(record.pipeline_id, []).append(record.fingerprint)
    return [
        RouterCommand.ReleaseRecords(
            pipeline_id=pipeline_id, fingerprints=tuple(sorted(set(found))), reason="long ago"
        )
        for pipeline_id, found in old.items()
    ]
