"""The stores of conveyor-control, with the same content in a directory and in a Raft group."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from compatibility.stored import OF_PROCESSES

from conveyor_control import (
    Archive,
    AssignmentSnapshot,
    AssignmentSnapshotStore,
    CatalogManifestEntry,
    CatalogManifestStore,
    CheckpointDecisionStore,
    ControlStore,
    Decision,
    DirectoryStore,
    FencedRegister,
    LeaderLeaseStore,
    NodeId,
    RaftKv,
    RaftStore,
    Verdict,
)
from conveyor_raft import KeyValueStateMachine, RaftConfig, RaftNode

KINDS = ("directory", "raft")
ONE, TWO = NodeId(1), NodeId(2)
LEASE_MS = 1_000
ARCHIVED = bytes(range(256)) * 4


@contextlib.asynccontextmanager
async def opened(kind: str, directory: Path) -> AsyncIterator[ControlStore]:
    """Open the store of one kind, which is in the subdirectory with that name."""
    if kind == "directory":
        (directory / kind).mkdir(exist_ok=True)
        yield DirectoryStore(directory / kind)
        return
    config = RaftConfig(node_id=1, data_dir=directory / kind, accept_copied_data=True)
    async with RaftNode(config, KeyValueStateMachine(), peers=[]) as node:
        await node.wait_for_leader(timeout=30)
        yield RaftStore(node)


async def record(recording: Path) -> None:
    """Fill both stores, and keep them."""
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        (directory / "archived").write_bytes(ARCHIVED)
        for kind in KINDS:
            async with opened(kind, directory) as store:
                await _fill(store, directory / "archived")
        ignore = shutil.ignore_patterns(*OF_PROCESSES, "archived")
        shutil.copytree(directory, recording, ignore=ignore)


async def _fill(store: ControlStore, file: Path) -> None:
    await LeaderLeaseStore(store, LEASE_MS).try_acquire(ONE, now_ms=10_000)
    await LeaderLeaseStore(store, LEASE_MS).try_acquire(TWO, now_ms=20_000)
    await FencedRegister(store, "jobs").write(7, b"nightly report")

    assignments = AssignmentSnapshotStore(store)
    first = AssignmentSnapshot.empty().next({0: ONE, 1: ONE})
    await assignments.save_if_absent(first)
    await assignments.save_if_version(first.next({0: ONE, 1: TWO}, token=7), first.version)
    await assignments.acknowledge(2, TWO)

    decisions = CheckpointDecisionStore(store)
    for epoch, verdict in enumerate([Verdict.Commit, Verdict.Abort] * 2, 1):
        await decisions.decide(Decision(epoch, verdict))
    await decisions.acknowledge(ONE, 2)
    await decisions.prune_before(3, [ONE])  # writes the low-water mark

    catalog = CatalogManifestStore(store, whole_every=2)
    for name in ("orders", "dropped", "daily"):
        await catalog.put(CatalogManifestEntry(name, f"create {name}"))
    await catalog.drop("dropped")

    await RaftKv(store, ONE).write("load/ü", "0.5")
    await Archive(store, "archive").save(file, {"reason": "test"}, token=7)
