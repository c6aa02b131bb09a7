"""Converts the call results of a canary's trial to and from messages."""

from __future__ import annotations

from dataclasses import asdict, fields

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sdk.carrier.call_tally import CallTally, TrialTally

ERROR_MAX = 200


def tally_message(tally: TrialTally) -> wire.TrialTally:
    """Return the message for a heartbeat."""
    stable, canary = wire.CallTally(**asdict(tally.stable)), wire.CallTally(**asdict(tally.canary))
    return wire.TrialTally(
        trial=tally.trial, stable=stable, canary=canary, error=tally.error[:ERROR_MAX]
    )


def trial_tally(message: wire.TrialTally) -> TrialTally:
    """Return the tally in a message."""
    stable, canary = _calls(message.stable), _calls(message.canary)
    return TrialTally(message.trial, stable, canary, message.error[:ERROR_MAX])


def _calls(message: wire.CallTally) -> CallTally:
    return CallTally(**{one.name: getattr(message, one.name) for one in fields(CallTally)})
