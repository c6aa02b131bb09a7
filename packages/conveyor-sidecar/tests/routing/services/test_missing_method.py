"""The sidecar recognizes the status with which the SDK rejects a call to an unknown service."""

from __future__ import annotations

from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from conveyor_sdk import Server, lookup, sink, source, transform
from conveyor_sdk.wire import lookup_pb2, record_pb2, sink_pb2, source_pb2, transform_pb2
from conveyor_sidecar.routing.services.call_failures import Status
from conveyor_sidecar.routing.services.missing_method import lacks_method


@source
async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    yield 0, 1


@transform
def same(value: int) -> int:
    return value


@sink
def discard(value: int) -> None:
    pass


@lookup
def price(key: str) -> int:
    return 1


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "module", [source_pb2, transform_pb2, sink_pb2, lookup_pb2], ids=lambda one: one.__name__
)
async def test_an_unknown_service_of_the_sdk_is_a_missing_method(module) -> None:
    """Otherwise the sidecar would dead-letter the records instead of waiting for the service."""
    method = next(iter(module.DESCRIPTOR.services_by_name.values())).methods[0]
    path = f"/{method.containing_service.full_name}/{method.name}"
    call = record_pb2.Call(service="absent")
    request = getattr(module, method.input_type.name)(call=call).SerializeToString()
    async with (
        Server([numbers, same, discard, price], environ={}) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        with pytest.raises(grpc.aio.AioRpcError) as rejected:
            await channel.stream_stream(path)(iter([request]), timeout=30).read()
        status = Status.of(rejected.value)
        assert "'absent'" in status.details
        assert status.error_code == "unknown-service"
        assert await lacks_method(channel, path, request, status, stream=method.client_streaming)
    # Sidecars before 0.4.0 match this text.
    assert status.details.startswith("there is no ")
