"""A background event loop never leaves a caller waiting."""

import asyncio

import pytest

from conveyor_raft.support.loop_thread import LoopClosed, LoopThread


def test_closing_cancels_pending_calls_and_rejects_new_ones():
    thread = LoopThread("the client")
    assert thread.run(asyncio.sleep(0, "result")) == "result"
    pending = thread.submit(asyncio.Event().wait())
    thread.close()
    thread.close()
    assert pending.cancelled()
    with pytest.raises(LoopClosed, match="the client is closed"):
        thread.call(int)


def test_a_blocking_call_from_the_loop_raises_instead_of_deadlocking():
    thread = LoopThread("the client")
    with pytest.raises(RuntimeError, match="cannot make a blocking call"):
        thread.call(lambda: thread.call(int))
    thread.close()
