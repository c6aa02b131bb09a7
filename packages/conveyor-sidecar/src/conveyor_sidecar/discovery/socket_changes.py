"""Notices changes in the socket directory, so that a new process need not wait for the next scan.

Creating or removing a socket changes the directory's modification time. A process may also touch
the directory when its description has changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

POLL_S = 0.1


async def watch_sockets(directory: Path, changed: Callable[[], None]) -> None:
    """Call `changed` whenever the directory changes, until cancelled."""
    known = await asyncio.to_thread(_modified_ns, directory)
    while True:
        await asyncio.sleep(POLL_S)
        before, known = known, await asyncio.to_thread(_modified_ns, directory)
        if known != before:
            changed()


def _modified_ns(directory: Path) -> int | None:
    try:
        return directory.stat().st_mtime_ns
    except OSError:
        return None  # The scan reports this.
