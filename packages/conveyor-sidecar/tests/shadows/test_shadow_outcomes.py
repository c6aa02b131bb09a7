"""Only a record's final outcome is compared with the shadow's."""

import pytest

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
)
from conveyor_sidecar.core.table import InstanceKey, StageKind
from conveyor_sidecar.shadows.outcomes import settled
from sidecar_harness.harness import frame_of


@pytest.mark.parametrize(
    "result",
    [
        CallFinished(1, None, (Failure(0, FailureKind.REJECT, "a bug"),)),
        CallFinished(1, None, (Failure(0, FailureKind.RETRY, "a bug"),)),
        CallFailed(1, CallFailureKind.ERROR, "a bug"),
    ],
)
def test_the_failure_of_a_canary_is_not_final(result: CallFinished | CallFailed) -> None:
    key = InstanceKey("p", "t", 0)
    call = CallService(1, key, 1, "t", StageKind.TRANSFORM, frame_of("a"), 1, 1_000, {})
    assert list(settled(call, result, 1, is_canary=False).indexes) == [0]
    assert not settled(call, result, 1, is_canary=True).indexes
    assert list(settled(call, CallFinished(1), 1, is_canary=True).indexes) == [0]
