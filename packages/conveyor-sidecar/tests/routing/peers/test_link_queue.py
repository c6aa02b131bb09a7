"""A link's send queue is bounded, and merges messages unless they must be sent alone."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sidecar.routing.peers.link_queue import BUNDLE_BYTES_TARGET, LinkQueue


@pytest.mark.asyncio
async def test_what_waited_leaves_as_one_message_up_to_the_target() -> None:
    """Queued messages are concatenated up to about the target size."""
    queue = LinkQueue()
    for part in (b"a", b"b", b"c" * BUNDLE_BYTES_TARGET, b"d"):
        assert queue.put(part)
    assert await queue.take() == b"ab" + b"c" * BUNDLE_BYTES_TARGET
    assert await queue.take() == b"d"
    assert queue.bytes_waiting == 0


@pytest.mark.asyncio
async def test_a_message_that_stands_alone_is_not_joined() -> None:
    """A message marked `alone` is merged with neither its predecessor nor its successor."""
    queue = LinkQueue()
    queue.put(b"a")
    queue.put(b"hello", alone=True)
    queue.put(b"b")
    queue.put(b"c")
    assert [await queue.take() for _ in range(3)] == [b"a", b"hello", b"bc"]


@pytest.mark.asyncio
async def test_the_bound_is_bytes() -> None:
    """A full queue rejects messages until bytes are taken from it."""
    queue = LinkQueue(bytes_max=3)
    assert queue.put(b"aa")
    assert not queue.put(b"bb")
    assert await queue.take() == b"aa"
    assert queue.put(b"bb")


@pytest.mark.asyncio
async def test_closing_hands_out_the_rest_and_ends() -> None:
    """A closed queue wakes its reader, delivers the rest, and accepts nothing more."""
    queue = LinkQueue()
    waiting = asyncio.create_task(queue.take())
    await asyncio.sleep(0)
    queue.put(b"last")
    queue.close()
    assert await waiting == b"last"
    assert await queue.take() is None
    assert not queue.put(b"late")
