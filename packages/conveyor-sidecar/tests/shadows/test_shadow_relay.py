"""The relay calls only what the routers list, and obtains an outcome for every record."""

import random

import pytest

from conveyor_grpc.errors import NotFoundError, RefusedError, UnreachableError
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_sdk.wire.record_pb2 import FAILURE_KIND_NOT_BEGUN, Record
from conveyor_sdk.wire.transform_pb2 import TransformRequest, TransformResponse
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.shadows.directory import Directory
from conveyor_sidecar.shadows.relay import Relay, final_outcomes

pytestmark = pytest.mark.asyncio

RECORDS = [Record(payload=bytes([number])) for number in range(40)]
COPIES = TransformRequest(records=RECORDS, lineage=b"".join(one.payload * 16 for one in RECORDS))


@pytest.mark.parametrize("seed", range(20))
async def test_shared_failures_and_unstarted_records_are_resolved(seed: int) -> None:
    rng = random.Random(seed)
    bad, limit = set(rng.sample(range(40), seed % 4)), rng.choice([1, 7, 40])

    async def process(request: TransformRequest) -> TransformResponse:
        assert len(request.records) <= limit
        assert request.lineage == b"".join(one.payload * 16 for one in request.records)
        response = TransformResponse()
        for index, record in enumerate(request.records):
            if bad.intersection(request.lineage):
                response.failures.add(index=index, shared=True)
            elif index and rng.random() < 0.3:
                response.failures.add(index=index, kind=FAILURE_KIND_NOT_BEGUN)
            else:
                response.records.append(record)
                response.parents.append(index)
        return response

    found = await final_outcomes(COPIES, wire.ShadowInstance(batch_records_max=limit), process)
    assert sorted(one.index for one in found.failures) == sorted(bad)
    assert sorted(found.parents) == sorted(set(range(40)) - bad)
    assert list(found.records) == [RECORDS[parent] for parent in found.parents]


async def test_a_shadow_that_never_starts_a_record_is_not_called_forever() -> None:
    async def process(_: TransformRequest) -> TransformResponse:
        return TransformResponse(failures=[{"kind": FAILURE_KIND_NOT_BEGUN}])

    with pytest.raises(RefusedError):
        await final_outcomes(COPIES, wire.ShadowInstance(), process)


async def test_only_listed_services_are_called_and_the_list_outlives_the_routers() -> None:
    instances = [{"sidecar_id": "a", "service_id": "own"}, {"sidecar_id": "b", "service_id": "far"}]
    responses = [wire.FindShadowResponse(comparison="c", instances=instances)]

    async def find(_pipeline: str, _stage: str) -> wire.FindShadowResponse:
        if not responses:
            raise UnreachableError("no router")
        return responses.pop()

    directory = Directory(find)
    for _ in range(2):
        assert len((await directory.get("", "", "c", refresh=True)).instances) == 2
    relay = Relay("a", directory, ClientPool(), str)
    for comparison, service in (("c", "stable"), ("c", "far"), ("older", "own")):
        with pytest.raises(NotFoundError):
            await relay.call(wire.CallShadowRequest(comparison=comparison, service_id=service))
