"""The outcomes in a sidecar's response."""

from conveyor_sdk import PushOutcome
from conveyor_sdk.push_outcome import outcomes_of
from conveyor_sdk.wire.ingress_pb2 import PushResponse


def test_the_response_of_an_older_sidecar_means_unknown() -> None:
    """An older sidecar acknowledges dead letters and written records alike."""
    assert outcomes_of(PushResponse(sequence=1), 2) == [PushOutcome.UNKNOWN] * 2


def test_a_dead_letter_is_reported_whatever_is_known_of_the_others() -> None:
    """An index beyond the request is ignored."""
    response = PushResponse(sequence=1, dead_lettered=[1, 9])
    assert outcomes_of(response, 2) == ["unknown", "dead-lettered"]
    response.others_written = True
    assert outcomes_of(response, 2) == ["written", "dead-lettered"]
