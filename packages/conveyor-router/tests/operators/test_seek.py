"""Seeking moves the positions of sources."""

from typing import Any

import pytest
import pytest_asyncio

from conveyor_grpc import errors
from conveyor_grpc.wire.checkpoint_pb2 import PositionCommit
from conveyor_grpc.wire.sidecar_pb2 import RegisterSidecarRequest

FLIGHTS = "default/flights"


@pytest_asyncio.fixture
async def read(cluster: Any) -> Any:
    """A cluster whose source `in` has read 10 records of partition `p0`."""
    await cluster.run_flights()
    term = (await cluster.leader.state()).partitions[FLIGHTS, "in", "p0"].term
    where = {"pipeline": FLIGHTS, "stage": "in", "partition": "p0"}
    commit = PositionCommit(**where, term=term, ordinal=10, position=b"ten")
    await cluster.checkpoints.commit_positions("a", [commit])
    return cluster


async def positions(cluster: Any) -> dict[str, tuple[int, bytes]]:
    found = await cluster.checkpoints.get_positions(FLIGHTS)
    return {one.partition: (one.ordinal, one.position) for one in found}


@pytest.mark.asyncio
async def test_all_partitions_are_read_from_the_beginning(read: Any) -> None:
    """A dry run reports the positions without changing them."""
    for dry_run, left in ((True, {"p0": (10, b"ten")}), (False, {})):
        answer = await read.admin.seek("flights", dry_run=dry_run)
        assert [(one.partition, one.position) for one in answer.before] == [
            ("p0", b"ten"),
            ("p1", b""),
        ]
        assert await positions(read) == left


@pytest.mark.asyncio
async def test_one_partition_is_read_from_a_position(read: Any) -> None:
    """The position is in the source's format, and the record count is unchanged."""
    await read.admin.seek("flights", partitions=["p0"], position=b"seven")
    assert await positions(read) == {"p0": (10, b"seven")}


@pytest.mark.asyncio
async def test_stages_behind_a_source_hear_at_once_that_more_comes(cluster: Any) -> None:
    """This includes stages whose end-of-input output is not committed yet."""
    source, mid = cluster.local("a", "source", "in"), cluster.local("a", "transform", "mid")
    source.description.bounded = mid.description.bounded = True
    await cluster.sidecars.register_sidecar(
        RegisterSidecarRequest(
            sidecar_id="a", boot_id="boot-1", endpoint="a:9091", services=[source, mid]
        )
    )
    await cluster.register("b", ("sink", "out"))
    await cluster.admin.apply([cluster.pipeline()])
    await cluster.leader.plan()
    known = (await cluster.leader.state()).partitions
    where = {"pipeline": FLIGHTS, "stage": "in", "ordinal": 10, "finished": True}
    ended = [
        PositionCommit(**where, partition=name, term=known[FLIGHTS, "in", name].term)
        for name in ("p0", "p1")
    ]
    await cluster.checkpoints.commit_positions("a", ended)
    await cluster.leader.plan()
    before = (await cluster.leader.state()).partitions[FLIGHTS, "mid", "0"]
    assert before.owned
    await cluster.admin.seek("flights", partitions=["p0"])
    after = (await cluster.leader.state()).partitions[FLIGHTS, "mid", "0"]
    assert not after.owned
    assert after.replay_term > before.term


@pytest.mark.asyncio
async def test_an_offset_is_for_sources_that_promise_stable_ones(cluster: Any) -> None:
    """The offset serves as both the position and the record count."""
    source = cluster.local("a", "source", "in")
    source.description.stable_offsets = True
    mid = cluster.local("a", "transform", "mid")
    await cluster.sidecars.register_sidecar(
        RegisterSidecarRequest(
            sidecar_id="a", boot_id="boot-1", endpoint="a:9091", services=[source, mid]
        )
    )
    await cluster.register("b", ("sink", "out"))
    await cluster.admin.apply([cluster.pipeline()])
    await cluster.leader.plan()
    at = (500).to_bytes(8, "big")
    for given in ({"offset": 500}, {"position": at}):
        await cluster.admin.seek("flights", partitions=["p1"], **given)
        assert await positions(cluster) == {"p1": (500, at)}
    with pytest.raises(errors.InvalidRequestError, match="give the number of the next offset"):
        await cluster.admin.seek("flights", partitions=["p1"], position=b"seven")


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("name", "given", "error", "text"),
    [
        ("fligts", {}, errors.NotFoundError, "did you mean 'default/flights'"),
        ("flights", {"stage": "mid"}, errors.NotFoundError, "its sources are in"),
        ("flights", {"partitions": ["p2"]}, errors.NotFoundError, "no partition 'p2'"),
        ("flights", {"position": b"x"}, errors.InvalidRequestError, "choose one of: p0, p1"),
        (
            "flights",
            {"partitions": ["p0"], "offset": 7},
            errors.InvalidRequestError,
            "no stable offsets",
        ),
    ],
)
async def test_what_cannot_be_meant_is_refused(
    read: Any, name: str, given: dict[str, Any], error: type[Exception], text: str
) -> None:
    """A rejected seek changes nothing."""
    with pytest.raises(error, match=text):
        await read.admin.seek(name, **given)
    assert await positions(read) == {"p0": (10, b"ten")}
