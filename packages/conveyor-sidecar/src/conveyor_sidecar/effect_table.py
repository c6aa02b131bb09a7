"""Maps each effect of the engine to the component that performs it.

The pump adds the entries for `SendLaneMessage`, `CloseLink` and `Note`. A test checks that both
tables together cover every effect.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sidecar.cluster_client import PositionCommitter, QuarantineReporter
from conveyor_sidecar.core import effects
from conveyor_sidecar.dead_letters.dead_letters import DeadLetters
from conveyor_sidecar.record_taps import RecordTaps
from conveyor_sidecar.routing import LocalRouter, RemoteRouter
from conveyor_sidecar.spool import Spool

Performers = dict[type[effects.Effect], Callable[..., None]]


def effect_table(
    local: LocalRouter,
    remote: RemoteRouter,
    letters: DeadLetters,
    committer: PositionCommitter,
    spool: Spool,
    *,
    taps: RecordTaps,
    quarantine: QuarantineReporter,
    completed: Callable[[effects.PartitionCompleted], None],
    released: Callable[[effects.PartitionReleased | effects.InstanceReleased], None],
    renew_shares: Callable[[effects.RenewShares], None],
    drained: Callable[[effects.Drained], None],
) -> Performers:
    """Build the table from the given components."""
    start, look = local.calls.start, taps.look

    def call_service(effect: effects.CallService) -> None:
        look(effect)
        start(effect)

    return {
        effects.OpenLink: remote.open,
        effects.CallService: call_service,
        effects.CancelCall: local.calls.cancel,
        effects.PauseService: local.pause,
        effects.OpenSource: local.open_source,
        effects.CloseSource: local.close_source,
        effects.OpenPartition: local.open_partition,
        effects.RevokePartition: local.revoke_partition,
        effects.GrantSourceCredit: local.grant_credit,
        effects.EndedUpTo: local.ended_up_to,
        effects.PushEnded: local.pushed.push_ended,
        effects.PushReturned: local.pushed.push_returned,
        effects.StoreDeadLetter: letters.writer.start,
        effects.SpillFrame: spool.spill,
        effects.ReadSpilled: spool.read,
        effects.ForgetSpilled: spool.forget,
        effects.Redelivered: letters.redelivery_requests.finish,
        effects.QuarantineRecord: quarantine.start,
        effects.CommitPositions: committer.start,
        effects.PartitionCompleted: completed,
        effects.PartitionReleased: released,
        effects.InstanceReleased: released,
        effects.RenewShares: renew_shares,
        effects.Drained: drained,
    }
