"""Disables core dumps, which would contain private keys and user data.

This covers both dump files and dumps piped to a handler program. It also prevents debuggers from
attaching, unless they run as root. Set `CONVEYOR_CORE_DUMPS=true` to debug a crash.

Forked processes inherit the setting. A newly started interpreter must apply it again.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import sys

VARIABLE = "CONVEYOR_CORE_DUMPS"
_PR_SET_DUMPABLE = 4


def forbid_core_dumps() -> None:
    """Disable core dumps for this process, unless `CONVEYOR_CORE_DUMPS` is true."""
    if os.environ.get(VARIABLE, "").strip().lower() == "true":
        return
    _, most = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, most))
    if sys.platform == "linux":
        with contextlib.suppress(OSError, AttributeError):  # The C library may lack prctl.
            ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
