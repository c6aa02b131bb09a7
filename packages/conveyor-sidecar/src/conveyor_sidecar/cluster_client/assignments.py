"""One reducer for everything that the routers say: table updates and answers to heartbeats.

The watch stream is the authority: its client hands over whole tables, and asks for everything again
after a gap, so nothing is ever patched here. Heartbeats carry hints: the leader's revision, and
commands. Both are reduced here to what is to be done, without any I/O, so that every order of
arrival can be tested:

* a table is taken over if it is for this boot and newer than the one in force;
* "not registered", from either side, means register again, unless the news is older than the last
  registration;
* a watched router that for several heartbeats does not come to where the leader was at the first of
  them lags: watch another one;
* a leader that stays behind the table in force has lost what was once agreed on, because the disks
  of the routers were set back. Its terms and revisions begin in that past, and what this process
  knows cannot be compared with them: it has to begin anew;
* so it is with a leader of another cluster, which is what a backup was restored into, or a mistake:
  sidecars that were started since then would refuse this one's lanes.
"""

from __future__ import annotations

from dataclasses import dataclass

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2

_LAGGING_HEARTBEATS_MAX = 3
BEHIND_MAX_S = 15.0
"""A new leader has applied by then what was agreed, and one that was cut off no longer leads."""


@dataclass(frozen=True, slots=True)
class SwapTable:
    """Put this table in force."""

    table: table_pb2.SidecarTable


@dataclass(frozen=True, slots=True)
class Register:
    """Send the registration again."""

    reason: str


@dataclass(frozen=True, slots=True)
class Rewatch:
    """Open the table watch anew, at another router; with ``forget``, from nothing."""

    reason: str
    forget: bool = False


@dataclass(frozen=True, slots=True)
class RestartProcess:
    """End this process, so that another one takes its place."""

    reason: str


Action = SwapTable | Register | Rewatch | RestartProcess


class Assignments:
    """What is known of this sidecar's assignments."""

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
        """A registration was accepted at this revision; the first tells whose sidecar this is."""
        self.revision_registered = max(self.revision_registered, revision)
        self.cluster_id = self.cluster_id or cluster_id

    def on_update(self, update: wire.TableUpdate) -> list[Action]:
        """A message of the watch stream."""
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
        """The leader's answer to a heartbeat, at a time on any even clock."""
        if self.cluster_id and response.cluster_id not in ("", self.cluster_id):
            return [
                RestartProcess(f"they are cluster {response.cluster_id}, not {self.cluster_id}")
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
