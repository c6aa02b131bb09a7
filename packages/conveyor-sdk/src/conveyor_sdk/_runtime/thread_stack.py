"""Take a snapshot of another thread's stack without racing with that thread.

On Python 3.11, `sys._current_frames()` and `frame.f_back` allocate frame objects, and an allocation
can start a garbage collection. If a finalizer then releases the GIL, the other thread frees the
frame that is being read, and the process crashes or deadlocks. `faulthandler.dump_traceback_later`
is no alternative: it reads frames without holding the GIL at all.

The snapshot is therefore one call into C, built from lazy iterators, during which the collector is
disabled. No bytecode runs in that call, so the interpreter cannot switch threads: the stack cannot
change, and no other thread can observe or change the collector's setting. Do not rewrite it as a
Python loop. Only immutable code objects and line numbers leave the call, never frames.

conveyor-raft and conveyor-sdk do not depend on each other, so each has a copy of this module.
"""

from __future__ import annotations

import gc
import sys
from collections import deque
from itertools import accumulate, chain, compress, repeat, takewhile
from operator import attrgetter, call, methodcaller
from types import CodeType
from typing import Any

_FIRST_SAFE_VERSION = 0x030B0200


def stack_of(thread: int) -> list[tuple[CodeType, int | None]]:
    """Return the code and the line number of each frame of a thread, innermost first.

    The list is empty if the thread has ended, and where no snapshot is safe: without the GIL, and
    before Python 3.11.2, whose `f_back` crashes on frames that C extensions create (gh-99110).
    """
    if sys.hexversion < _FIRST_SAFE_VERSION or not getattr(sys, "_is_gil_enabled", lambda: True)():
        return []
    stack: list[tuple[CodeType, int | None]] = []
    was_enabled: list[bool] = []
    innermost = map(methodcaller("get", thread), map(call, [sys._current_frames]))
    frames: Any = takewhile(bool, accumulate(chain(innermost, repeat("f_back")), getattr))
    steps = chain(
        map(was_enabled.append, map(call, [gc.isenabled])),
        map(call, [gc.disable]),
        map(stack.append, map(attrgetter("f_code", "f_lineno"), frames)),
        map(call, compress([gc.enable], was_enabled)),
    )
    try:
        deque(steps, maxlen=0)
    except Exception:  # Out of memory, or an audit hook forbids access to frames.
        if any(was_enabled):
            gc.enable()
        return []
    return stack
