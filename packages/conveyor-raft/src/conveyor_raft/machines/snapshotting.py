"""Snapshots as bytes or as streams.

A small state is returned as `bytes`. A large state must not block the event loop while it is
written, or be held in memory twice. Its machine returns a `SnapshotWriter` instead and defines
`restore_from`.

`snapshot` is called between two entries and captures the state. The writer runs later in a thread,
while entries are being applied, so it must not read anything that `apply` modifies in place. It can
hold immutable values, a copy of the outer dict, a read transaction or hard-linked files.

`restore_from` also runs in a thread, while no entries are applied. Readers may access `state`
meanwhile, so it must build the new state separately and swap it in in one step.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any, BinaryIO

SnapshotWriter = Callable[[BinaryIO], None]
"""Writes a captured state to a non-seekable file. It is called once, in a thread."""

Captured = bytes | SnapshotWriter
"""The return type of `StateMachine.snapshot`."""


def write_snapshot(captured: Captured, file: BinaryIO) -> None:
    """Write a captured snapshot to a file."""
    if callable(captured):
        captured(file)
    else:
        file.write(captured)


def snapshot_bytes(captured: Captured) -> bytes:
    """Return a captured snapshot as bytes, regardless of its size."""
    if not callable(captured):
        return captured
    file = io.BytesIO()
    captured(file)
    return file.getvalue()


def restorer(machine: Any) -> SnapshotWriter | None:
    """Return the machine's `restore_from`, or None if it takes snapshots as bytes."""
    found: SnapshotWriter | None = getattr(machine, "restore_from", None)
    return found


def restore_bytes(machine: Any, data: bytes) -> None:
    """Restore a machine from bytes, through `restore_from` if it has that method."""
    restore_from = restorer(machine)
    if restore_from is not None:
        restore_from(io.BytesIO(data))
    else:
        machine.restore(data)
