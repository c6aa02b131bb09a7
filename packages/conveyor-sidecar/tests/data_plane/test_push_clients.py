"""The outcomes that a sidecar keeps for batches that an application repeats."""

from conveyor_sdk.wire.record_pb2 import Failure
from conveyor_sidecar.data_plane.push_clients import DEAD_LETTERS_REMEMBERED_MAX, PushingClient
from conveyor_sidecar.routing.services.pushed_sources import PushedBatch


def acknowledge(client, sequence, records, dead=(), rejected=(), unknown=False) -> None:
    failures = [Failure(index=index) for index in rejected]
    batch = client.open[sequence] = PushedBatch(client, sequence, b"", bytes(4 * records), failures)
    batch.dead_lettered, batch.outcome_unknown = set(dead), unknown
    client.ended(batch)


def outcome(client, sequence) -> tuple[list[int], bool]:
    dead_lettered, others_written = client.outcome(sequence)
    return list(dead_lettered), others_written


def test_indexes_are_those_of_the_request_with_its_rejected_records() -> None:
    """Dead-letter indexes refer to the request, although the pipeline skips rejected records."""
    client = PushingClient()
    acknowledge(client, 1, records=3, dead=[0, 2], rejected=[0, 2])
    acknowledge(client, 2, records=3)
    assert [outcome(client, 1), outcome(client, 2)] == [([1, 4], True), ([], True)]


def test_a_forgotten_or_unknown_outcome_is_never_reported_as_written() -> None:
    """An outcome that was evicted from the bounded memory is reported as unknown."""
    client, many = PushingClient(), DEAD_LETTERS_REMEMBERED_MAX
    acknowledge(client, 1, records=1, dead=[0])
    acknowledge(client, 2, records=many, dead=range(many))
    assert [outcome(client, 1), outcome(client, 2)] == [([], False), (list(range(many)), True)]
    acknowledge(client, 3, records=1, unknown=True)
    assert outcome(client, 3) == ([], False)
