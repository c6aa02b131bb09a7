"""Every error says whether a retry is safe, and all errors share one base class."""

from __future__ import annotations

import conveyor_raft
from conveyor_raft import errors
from conveyor_raft.errors import RaftError

SAFE = {
    "RejectedError": True,
    "Busy": True,
    "ChangeRefused": True,
    "InvalidChange": True,
    "NotLeader": True,
    "TransferInProgress": True,
    "NotReady": True,
    "ShuttingDown": True,
    "PayloadTooLarge": False,
    "ReadError": True,
    "NoQuorum": True,
    "LeaseUnavailable": True,
    "TooStale": True,
    "TransferFailed": True,
    "UnknownInSession": True,
    "UnknownOutcome": False,
    "ResultNotKept": False,
    "CommandRejected": False,
    "SessionExpired": False,
    "InvariantViolation": False,
    "NodeStopped": False,
}
"""The errors that a proposal or a read can raise, and whether a retry is safe."""


def kinds() -> dict[str, type[RaftError]]:
    found = [one for one in vars(errors).values() if isinstance(one, type)]
    return {one.__name__: one for one in found if issubclass(one, RaftError)}


def test_trying_again_is_safe_where_nothing_can_have_happened() -> None:
    """Each error class has the expected `retry_safe`, which programs rely on."""
    assert {name: kinds()[name].retry_safe for name in SAFE} == SAFE


def test_whoever_names_an_error_can_import_it_from_the_root() -> None:
    """Every error is exported from the package root, and has its own docstring."""
    for name, kind in kinds().items():
        assert getattr(conveyor_raft, name) is kind
        assert name in conveyor_raft.__all__
        assert kind.__doc__
        assert kind.__doc__ != RaftError.__doc__ or kind is RaftError
