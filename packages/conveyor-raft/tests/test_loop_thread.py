"""A background event loop never leaves a caller waiting."""

import asyncio
import threading
from unittest import mock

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


def test_it_closes_when_the_exiting_interpreter_refuses_new_threads():
    thread = LoopThread("the client")
    thread.run(asyncio.to_thread(int))
    with (
        mock.patch.object(threading.Thread, "start", side_effect=RuntimeError),
        mock.patch.object(threading, "excepthook") as crashed,
    ):
        thread.close()
    crashed.assert_not_called()


def test_a_blocking_call_from_the_loop_raises_instead_of_deadlocking():
    thread = LoopThread("the client")
    with pytest.raises(RuntimeError, match="cannot make a blocking call"):
        thread.call(lambda: thread.call(int))
    thread.close()
