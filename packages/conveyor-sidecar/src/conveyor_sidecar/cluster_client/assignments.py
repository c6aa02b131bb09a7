"""A pure reducer for the routers' messages: table updates and heartbeat responses.

The watch stream is authoritative. Its client delivers complete tables and resynchronizes after a
gap, so nothing is patched here. Heartbeat responses carry hints: the leader's revision, and
commands. Both are reduced to actions without I/O, so that every arrival order can be tested:

- A table is applied if it is for this boot and not older than the current one.
- "Not registered", from either source, triggers a new registration, unless it predates the last
  one.
- If the watched router does not reach, within several heartbeats, the revision that the leader had
  at the first of them, it is lagging, and the sidecar watches another router.
- A leader that stays behind the current table has lost committed state, because the routers' disks
  were rolled back. Its terms and revisions cannot be compared with this process's, so the process
  must restart.
- The same applies to the leader of a different cluster, which results from restoring a backup or
  from a mistake. Sidecars started since then would reject this one's lanes.
"""

from __future__ import annotations

from dataclasses import dataclass

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2

_LAGGING_HEARTBEATS_MAX = 3
BEHIND_MAX_S = 15.0
"""Within this time a new leader has applied all committed entries and an isolated one steps
down.
"""


@dataclass(frozen=True, slots=True)
class SwapTable:
    """Apply this table."""

    table: table_pb2.SidecarTable


@dataclass(frozen=True, slots=True)
class Register:
    """Send the registration again."""

    reason: str


@dataclass(frozen=True, slots=True)
class Rewatch:
    """Reopen the table watch at another router; with `forget`, from revision 0."""

    reason: str
    forget: bool = False


@dataclass(frozen=True, slots=True)
class RestartProcess:
    """Exit, so that a new process replaces this one."""

    reason: str


Action = SwapTable | Register | Rewatch | RestartProcess


class Assignments:
    """Tracks the revisions of this sidecar's assignments and decides how to react."""

    def __init__(self, sidecar_id: str, boot_id: str) -> None:
        self._sidecar_id = sidecar_id
        self._boot_id = boot_id
        self._lagging = 0
        self._leader_was_at = 0
        self._behind_since_s: float | None = None
        self.revision_registered = 0
        self.revision_seen = 0
        self.revision_applied = 0
        self.has_table = False
        self.cluster_id = ""

    def on_registered(self, revision: int, cluster_id: str = "") -> None:
        """Note an accepted registration. The first one fixes the cluster ID."""
        self.revision_registered = max(self.revision_registered, revision)
        self.cluster_id = self.cluster_id or cluster_id

    def on_update(self, update: wire.TableUpdate) -> list[Action]:
        """Handle a message from the watch stream."""
        self.revision_seen = max(self.revision_seen, update.revision)
        if not update.registered:
            if update.revision >= self.revision_registered:
                return [Register("the routers do not know this sidecar")]
            return []
        if not update.HasField("table"):
            if self.has_table:
                self.revision_applied = max(self.revision_applied, update.revision)
            return []
        table = update.table
        if table.boot_id != self._boot_id or table.sidecar_id != self._sidecar_id:
            return []
        if self.has_table and table.revision < self.revision_applied:
            return []
        self.has_table = True
        self.revision_applied = max(table.revision, update.revision)
        return [SwapTable(table)]

    def on_heartbeat(self, response: wire.SidecarHeartbeatResponse, now_s: float) -> list[Action]:
        """Handle the leader's heartbeat response. `now_s` is monotonic time."""
        if self.cluster_id and response.cluster_id not in ("", self.cluster_id):
            return [
                RestartProcess(
                    f"the cluster ID is now {response.cluster_id}, not {self.cluster_id}"
                )
            ]
        actions: list[Action] = []
        if not any(command.HasField("resync") for command in response.commands):
            self._behind_since_s = None
        elif self._behind_since_s is None:
            self._behind_since_s = now_s
        for command in response.commands:
            if command.HasField("re_register"):
                actions.append(Register(command.re_register.reason))
            elif command.HasField("resync"):
                reason = command.resync.reason
                since_s = self._behind_since_s
                lasts = since_s is not None and now_s - since_s >= BEHIND_MAX_S
                actions.append(RestartProcess(reason) if lasts else Rewatch(reason, forget=True))
        if self.revision_seen < self._leader_was_at:
            self._lagging += 1
        else:
            self._lagging = int(response.revision > self.revision_seen)
            self._leader_was_at = response.revision
        if self._lagging >= _LAGGING_HEARTBEATS_MAX:
            self._lagging = self._leader_was_at = 0
            actions.append(Rewatch("the watched router lags behind the leader"))
        return actions
