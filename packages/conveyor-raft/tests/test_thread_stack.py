"""Reading another thread's stack cannot crash the process or disturb it."""

import gc
import subprocess
import sys
import threading

import pytest

from conveyor_raft.observability.loop_stall_tracer import LoopStallTracer
from conveyor_raft.observability.thread_stack import stack_of

COLLECTIONS_DURING_SNAPSHOTS = """
import asyncio, gc, sys, threading, time
from conveyor_raft.observability.loop_stall_tracer import where_is

sys.setswitchinterval(1e-5)

class Garbage:
    def __init__(self):
        self.cycle = self
    def __del__(self):
        time.sleep(1e-4)

def watch():
    for number in range(4000):  # Start a collection at a different allocation each time.
        gc.collect(0)
        Garbage()
        gc.set_threshold(1 + number % 20)
        assert where_is(threading.main_thread().ident)
        gc.set_threshold(700)
    print("survived")

def deep(depth):
    return deep(depth - 1) if depth else 0

async def task():
    deep(5)
    await asyncio.sleep(0)
    deep(3)

async def work():
    watcher = threading.Thread(target=watch)
    watcher.start()
    while watcher.is_alive():
        await asyncio.gather(task(), task(), task())

asyncio.run(work())
"""


@pytest.mark.long
def test_finalizers_that_release_the_gil_do_not_crash_the_tracer():
    program = [sys.executable, "-c", COLLECTIONS_DURING_SNAPSHOTS]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=300, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "survived\n", "")


def test_the_stack_is_innermost_first_with_line_numbers():
    line = sys._getframe().f_lineno + 1
    (inner, _), (caller, caller_line), *_ = stack_of(threading.get_ident())
    assert inner is stack_of.__code__
    assert (caller, caller_line) == (sys._getframe().f_code, line)
    assert stack_of(0) == []


@pytest.mark.parametrize("forbidden", [False, True])
@pytest.mark.parametrize("enabled", [False, True])
def test_the_collector_is_disabled_only_during_the_snapshot(enabled, forbidden, monkeypatch):
    current_frames, during = sys._current_frames, []

    def spy():
        during.append(gc.isenabled())
        if forbidden:
            raise PermissionError("an audit hook forbids this")
        return current_frames()

    monkeypatch.setattr(sys, "_current_frames", spy)
    (gc.enable if enabled else gc.disable)()
    try:
        assert bool(stack_of(threading.get_ident())) is not forbidden
        assert gc.isenabled() is enabled
    finally:
        gc.enable()
    assert set(during) == {False}


def test_a_tracer_that_gets_no_thread_only_warns(monkeypatch, caplog):
    def start(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", start)
    with LoopStallTracer() as tracer:
        assert tracer.beat() == ""
    assert "can't start new thread" in caplog.text
