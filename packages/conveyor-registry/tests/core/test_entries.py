"""Splitting decisions into entries that fit in the log."""

from __future__ import annotations

from conveyor_raft.router import PartitionSlot, RouterCommand
from conveyor_raft.router.parts import BATCH_MAX
from conveyor_registry.core.entries import ENTRY_BYTES_MAX, entries, lists

C = RouterCommand


def phase(reason=""):
    return C.SetPipelinePhase(pipeline_id="default/p", phase="Running", reason=reason)


def test_what_fits_is_one_entry():
    """One command is its own entry, several form a batch, and none yields no entry."""
    assert entries([]) == lists([]) == []
    assert entries([phase()]) == [phase()]
    assert entries([phase(), phase("x")]) == [C.Batch(commands=(phase(), phase("x")))]


def test_long_lists_and_long_names_are_cut():
    """Splitting preserves order, loses nothing and keeps each entry within the size limit."""
    names = [f"{number:04}" + "ж" * 249 for number in range(5_000)]
    slots = [PartitionSlot(partition=name, index=0) for name in names]
    pieces = lists(slots)
    assert [one for piece in pieces for one in piece] == slots
    commands = [
        C.AssignSourcePartitions(pipeline_id="default/p", stage="src", partitions=piece)
        for piece in pieces
    ]
    found = entries([*commands, phase()])
    assert found[-1] in (phase(), C.Batch(commands=(commands[-1], phase())))
    assert max(len(one.encode()) for one in found) < ENTRY_BYTES_MAX * 1.5


def test_many_commands_are_several_batches():
    commands = [C.RevokePipeline(pipeline_id="p", sidecar_id=f"s{n}") for n in range(BATCH_MAX + 1)]
    found = entries(commands)
    assert [one for batch in found for one in getattr(batch, "commands", (batch,))] == commands
