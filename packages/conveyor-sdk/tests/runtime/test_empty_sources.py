"""A source whose function lists no partitions yet."""

import grpc.aio
import pytest

from conveyor_sdk import Server, source
from conveyor_sdk.wire import info_pb2, info_pb2_grpc


@pytest.mark.asyncio
async def test_only_a_sidecar_that_understands_it_is_told_of_no_partitions() -> None:
    """An older sidecar gets the last non-empty description, or it would read partition "0"."""
    files: list[str] = []

    @source(partitions=lambda: files, stable_offsets=True)
    async def inbox(partition, resume):
        yield 1, 1

    async with (
        Server([inbox]) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):

        async def described(*, new: bool) -> list[tuple[list[str], bool]]:
            request = info_pb2.DescribeRequest(accepts_no_partitions=new)
            response = await info_pb2_grpc.ServiceInfoStub(channel).Describe(request)
            return [(list(one.partitions), one.no_partitions) for one in response.services]

        assert await described(new=True) == [([], True)]
        assert await described(new=False) == []
        files.append("monday")
        assert await described(new=True) == await described(new=False) == [(["monday"], False)]
        files.clear()
        assert await described(new=True) == [([], True)]
        assert await described(new=False) == [(["monday"], False)]
