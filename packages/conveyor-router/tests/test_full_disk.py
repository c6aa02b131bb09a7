"""The status of a router whose disk is full."""

import asyncio

import pytest

from conveyor_grpc import errors
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RegistryClient, RouterAdminClient
from conveyor_raft.core.output import Write
from conveyor_raft.errors import DiskFull
from conveyor_raft.storage.memory import MemoryLogStorage
from conveyor_router.testing import router_cluster
from conveyor_sdk.wire.info_pb2 import KIND_SINK, ServiceDescription


class Quota(MemoryLogStorage):
    """A disk that rejects writes while `exceeded` is set."""

    exceeded = False

    async def write(self, write: Write) -> None:
        if self.exceeded:
            raise DiskFull("the quota is exceeded")
        await super().write(write)


@pytest.mark.asyncio
async def test_a_router_says_why_it_cannot_write() -> None:
    """The status lasts while the disk is full, and rejected requests succeed afterwards."""
    disk = Quota()
    async with (
        router_cluster(storage=lambda _: disk) as (router,),
        LeaderChannel([router.address]) as channel,
    ):
        admin, registry = RouterAdminClient(channel), RegistryClient(channel, timeout_s=0.5)

        async def says(obstacle: str) -> None:
            async with asyncio.timeout(10):
                while (await admin.cluster_status()).disk_obstacle != obstacle:
                    await asyncio.sleep(0.01)

        await says("")
        disk.exceeded = True
        with pytest.raises(errors.ControlError):
            await registry.register("s", ServiceDescription(name="s", kind=KIND_SINK), "a:1")
        await says("the quota is exceeded")
        disk.exceeded = False
        await says("")
        await registry.register("s", ServiceDescription(name="s", kind=KIND_SINK), "a:1")
