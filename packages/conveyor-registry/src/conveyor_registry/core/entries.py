"""Pack a pipeline's commands into log entries, using one entry if they fit.

A log entry is limited in bytes and in commands, and a command in the length of its lists. A larger
plan, such as a source with ten thousand partitions, is split into several commands and entries in
order. Each entry is atomic and leaves the pipeline in a state from which planning can continue.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import TypeVar, cast

from conveyor_raft.router import PartitionSeek, PartitionSlot, RouterCommand, StageSlot
from conveyor_raft.router.commands import SingleCommand
from conveyor_raft.router.parts import BATCH_MAX

ENTRY_BYTES_MAX = 128 * 1024
"""About a thousand partitions. Applying an entry blocks all other work on the node."""
_ITEM_BYTES = 96
"""The estimated JSON overhead of one list item."""
_COMMAND_BYTES = 512
"""The estimated JSON overhead of one command, including its IDs."""

T = TypeVar("T")
Listed = TypeVar("Listed", PartitionSlot, PartitionSeek, StageSlot, str)


def lists(items: Sequence[Listed]) -> list[tuple[Listed, ...]]:
    """Split a list into chunks that each fit in one command. An empty list gives none."""
    sizes = [_ITEM_BYTES + len(text.encode()) for text in _texts(items)]
    return [tuple(piece) for piece in _cut(items, sizes)]


def entries(commands: Sequence[SingleCommand]) -> list[RouterCommand]:
    """Pack commands into as few entries as possible, usually one command or batch."""
    return [
        piece[0] if len(piece) == 1 else RouterCommand.Batch(commands=tuple(piece))
        for piece in _cut(commands, map(_command_bytes, commands))
    ]


def _cut(items: Sequence[T], sizes: Iterable[int]) -> Iterator[Sequence[T]]:
    """Split items with the given byte sizes into as few chunks as the limits allow."""
    ends = list(accumulate(sizes, initial=0))
    start = 0
    while start < len(items):
        last = bisect_right(ends, ends[start] + ENTRY_BYTES_MAX, start + 1) - 1
        stop = min(max(last, start + 1), start + BATCH_MAX)
        yield items[start:stop]
        start = stop


def _command_bytes(command: SingleCommand) -> int:
    listed = getattr(command, "partitions", None) or getattr(command, "stages", None) or ()
    words = "".join([getattr(command, "reason", ""), *_texts(listed)])
    return _COMMAND_BYTES + _ITEM_BYTES * len(listed) + len(words.encode())


def _texts(items: Sequence[PartitionSlot | PartitionSeek | StageSlot | str]) -> list[str]:
    """Return the variable-length text of each item. All items have the same type."""
    if items and isinstance(items[0], PartitionSlot | PartitionSeek):
        return [item.partition for item in cast(Sequence[PartitionSlot | PartitionSeek], items)]
    return [
        f"{item.stage}{item.service_id}{item.endpoint}" if isinstance(item, StageSlot) else item
        for item in cast(Sequence[StageSlot | str], items)
    ]
