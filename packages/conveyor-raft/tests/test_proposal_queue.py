"""Queued proposals are taken in pieces that each fill a frame."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft import RaftConfig
from conveyor_raft.core.frames import LENGTH_BYTES
from conveyor_raft.requests.proposal_queue import ProposalQueue


@pytest.fixture(scope="module")
def loop():
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


@given(st.lists(st.binary(max_size=30), min_size=1, max_size=25), st.integers(1, 80))
def test_a_piece_is_as_large_as_a_frame_may_be(loop, payloads, frame_bytes):
    """A piece exceeds the frame size only if it is a single larger command."""
    queue = ProposalQueue(loop)
    futures = queue.extend(payloads, RaftConfig(node_id=1))
    pieces = list(queue.take(frame_bytes))
    assert [payload for piece in pieces for payload in piece.payloads] == payloads
    assert [future for piece in pieces for future in piece.futures] == futures
    assert len(queue) == 0
    for piece, following in zip(pieces, [*pieces[1:], None], strict=True):
        size = sum(map(len, piece.payloads)) + LENGTH_BYTES * (len(piece.payloads) - 1)
        assert size <= frame_bytes or len(piece.payloads) == 1
        if following is not None:
            assert size + LENGTH_BYTES + len(following.payloads[0]) > frame_bytes
