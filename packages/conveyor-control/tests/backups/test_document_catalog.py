"""Applied documents outlive the cluster, and a stale leader cannot overwrite them."""

from __future__ import annotations

import hashlib
import io
from pathlib import Path

import pytest

from conveyor_control.backups.document_catalog import PREFIX, DocumentCatalog, with_documents
from conveyor_control.core.catalog import CatalogManifest, CatalogManifestEntry
from conveyor_control.errors import CatalogManifestError, Fenced, UnreadableObject
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_raft.backup.format import BackupFile, BackupHeader, BackupState, write_backup
from conveyor_raft.errors import BackupUnsuitable
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.snapshotting import snapshot_bytes
from conveyor_raft.router import (
    Moment,
    Outcome,
    PartitionSlot,
    PipelinePhase,
    PositionCommit,
    RouterCommand,
    RouterState,
    RouterStateMachine,
    ServiceOffer,
    ServiceType,
    StageSlot,
    apply_command,
    levels,
)


class Cluster:
    """The state of one cluster, built by applying commands."""

    def __init__(self) -> None:
        self.machine = RouterStateMachine()
        self.index = 0

    @property
    def state(self) -> RouterState:
        return self.machine.state

    def do(self, *commands: RouterCommand) -> None:
        for command in commands:
            self.index += 1
            apply_command(self.state, command, Moment(self.index, 1_000 * self.index))

    def apply(self, name: str, document: bytes = b"{}", *, enabled: bool = True) -> None:
        known = f"default/{name}" in self.state.pipelines
        put = RouterCommand.UpdatePipeline if known else RouterCommand.CreatePipeline
        digest = hashlib.sha256(document).hexdigest()
        self.do(
            put(pipeline_id=f"default/{name}", manifest=document, digest=digest, enabled=enabled)
        )

    def run(self, name: str, sidecar: str) -> None:
        """Let a sidecar read the pipeline's only partition, and commit a position."""
        of = {"pipeline_id": f"default/{name}"}
        slot = StageSlot(stage="in", service_id=f"source-{sidecar}")
        part = PartitionSlot(partition="0", index=0)
        self.do(
            RouterCommand.AssignPipeline(**of, sidecar_id=sidecar, stages=(slot,)),
            RouterCommand.AssignSourcePartitions(**of, stage="in", partitions=(part,)),
        )
        term = self.state.partitions[f"default/{name}", "in", "0"].term
        commit = PositionCommit(
            **of, stage="in", partition="0", term=term, ordinal=self.index, position=b"here"
        )
        self.do(RouterCommand.CommitPositions(commits=(commit,)))

    def sidecar(self, name: str) -> None:
        offer = ServiceOffer(
            service_id=f"source-{name}",
            service_type=ServiceType.SOURCE,
            endpoint=f"127.0.0.1:{7000 + self.index}",
        )
        self.do(
            RouterCommand.RegisterSidecar(
                sidecar_id=name,
                endpoint=f"127.0.0.1:{8000 + self.index}",
                boot_id="first",
                services=(offer,),
            )
        )

    def backup(self, path: Path) -> BackupFile:
        layer: SessionLayer[RouterCommand, Outcome, RouterState] = SessionLayer(self.machine)
        data = snapshot_bytes(layer.snapshot())
        state = BackupState(
            cluster_id="c" * 64,
            node_id=1,
            index=self.index,
            term=1,
            timestamp_ms=1_000 * self.index,
            visible_index=self.index,
            machine=self.machine.machine_name,
        )
        header = BackupHeader(
            state=state,
            created_at_ms=1,
            state_size=len(data),
            state_sha256=hashlib.sha256(data).hexdigest(),
        )
        return write_backup(path, header, io.BytesIO(data))


def restored(backup: BackupFile) -> RouterState:
    layer: SessionLayer[RouterCommand, Outcome, RouterState] = SessionLayer(RouterStateMachine())
    layer.restore(b"".join(backup.state_pieces(100)))
    return layer.state


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster()
    cluster.sidecar("one")
    cluster.sidecar("two")
    for name in ("kept", "changed", "dropped", "renewed"):
        cluster.apply(name, b'{"at":"first"}')
        cluster.run(name, "one")
    put = RouterCommand.PutManifest(document_kind="Sink", name="log", document=b"{}", digest="1")
    cluster.do(put, put.model_copy(update={"name": "old"}))
    return cluster


def drop(cluster: Cluster, name: str) -> None:
    of = {"pipeline_id": f"default/{name}"}
    cluster.do(
        RouterCommand.DeletePipeline(**of),
        RouterCommand.RevokePipeline(**of, sidecar_id="one"),
        RouterCommand.PurgePipeline(**of),
    )


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_backup_is_brought_up_to_the_last_change(
    cluster: Cluster, store: FaultyStore, tmp_path: Path
) -> None:
    """Saved positions are kept, except for a pipeline that was recreated under the same name."""
    catalog = DocumentCatalog(store)
    await catalog.save(cluster.state, cluster.index)
    backup = cluster.backup(tmp_path / "old.backup")
    saved = cluster.state.revision
    cluster.apply("changed", '{"at":"zweite Fassung – «ß»"}'.encode(), enabled=False)
    cluster.apply("added")
    cluster.run("kept", "two")
    drop(cluster, "dropped")
    drop(cluster, "renewed")
    cluster.apply("renewed", b'{"at":"first"}')
    cluster.do(
        RouterCommand.DeleteManifest(document_kind="Sink", name="old"),
        RouterCommand.PutManifest(document_kind="Sink", name="log", document=b"[]", digest="2"),
    )
    await catalog.save(cluster.state, cluster.index, cluster.state.touched_since(saved))
    manifest = await DocumentCatalog(store).newest()
    assert manifest is not None
    assert manifest.token == cluster.index
    newer = with_documents(backup, manifest, tmp_path / "new.backup")
    assert newer.header.state.visible_index == cluster.index
    state, lost = restored(newer), cluster.state
    restored_ones, lost_ones = (
        {
            name: (one.manifest, one.digest, one.enabled, one.created_ms)
            for name, one in each.pipelines.items()
        }
        for each in (state, lost)
    )
    assert restored_ones == lost_ones
    assert {key: one.document for key, one in state.manifests.items()} == {
        key: one.document for key, one in lost.manifests.items()
    }
    owners = {key: row.sidecar_id for key, row in state.instances.items()}
    assert owners == {key: row.sidecar_id for key, row in lost.instances.items()}
    before = restored(backup)
    assert state.positions.keys() == {(f"default/{one}", "in", "0") for one in ("kept", "changed")}
    assert all(state.positions[key] == before.positions[key] for key in state.positions)


@pytest.mark.asyncio
async def test_what_is_being_deleted_does_not_come_back(cluster: Cluster, tmp_path: Path) -> None:
    catalog = DocumentCatalog(MemoryStore())
    backup = cluster.backup(tmp_path / "old.backup")
    cluster.do(RouterCommand.DeletePipeline(pipeline_id="default/dropped"))
    await catalog.save(cluster.state, cluster.index)
    manifest = await catalog.newest()
    assert manifest is not None
    state = restored(with_documents(backup, manifest, tmp_path / "new.backup"))
    assert "default/dropped" not in state.pipelines
    assert not state.instances_of("default/dropped")


@pytest.mark.asyncio
async def test_a_sidecar_that_came_later_is_left_to_the_planner(
    cluster: Cluster, tmp_path: Path
) -> None:
    catalog = DocumentCatalog(MemoryStore())
    backup = cluster.backup(tmp_path / "old.backup")
    cluster.sidecar("three")
    cluster.run("kept", "three")
    await catalog.save(cluster.state, cluster.index)
    manifest = await catalog.newest()
    assert manifest is not None
    state = restored(with_documents(backup, manifest, tmp_path / "new.backup"))
    assert state.instances["default/kept", "in", 0].sidecar_id == "one"


@pytest.mark.long
@pytest.mark.asyncio
async def test_an_older_truth_is_refused(cluster: Cluster, store: FaultyStore) -> None:
    """A stale token is rejected, even if the newer leader saved no changes."""
    old, new = DocumentCatalog(store), DocumentCatalog(store)
    await old.save(cluster.state, 100)
    await new.save(cluster.state, 200)
    cluster.apply("late")
    with pytest.raises(Fenced) as refused:
        await old.save(cluster.state, 101, cluster.state.touched_since(0))
    assert refused.value.accepted == 200
    with pytest.raises(Fenced):
        await old.save(cluster.state, 101)
    manifest = await new.newest()
    assert manifest is not None
    assert "Pipeline/default/late" not in [entry.name for entry in manifest.entries]


@pytest.mark.asyncio
async def test_only_what_differs_is_written(cluster: Cluster) -> None:
    store = FaultyStore(MemoryStore())
    catalog = DocumentCatalog(store)
    await catalog.save(cluster.state, cluster.index)
    calls, saved = store.calls, cluster.state.revision
    cluster.do(
        RouterCommand.SetPipelinePhase(
            pipeline_id="default/kept", phase=PipelinePhase.RUNNING, reason="as it should"
        )
    )
    touched = cluster.state.touched_since(saved)
    assert touched
    await catalog.save(cluster.state, cluster.index, touched)
    assert store.calls == calls
    cluster.apply("kept", b"[1]")
    await catalog.save(cluster.state, cluster.index, cluster.state.touched_since(saved))
    newest = await store.read(f"{PREFIX}/v0000000000000002.json")
    assert newest is not None
    assert b"default/kept" in newest
    assert b"default/changed" not in newest


@pytest.mark.asyncio
async def test_damaged_documents_are_written_anew_by_the_leader(cluster: Cluster) -> None:
    store = MemoryStore()
    await DocumentCatalog(store).save(cluster.state, 50)
    await store.create(f"{PREFIX}/v0000000000000002.json", b"something else")
    with pytest.raises(CatalogManifestError.Json):
        await DocumentCatalog(store).newest()
    with pytest.raises(Fenced):
        await DocumentCatalog(store).save(cluster.state, 49)
    await DocumentCatalog(store).save(cluster.state, 51)
    manifest = await DocumentCatalog(store).newest()
    assert manifest is not None
    assert len([one for one in manifest.entries if one.name.startswith("Pipeline/")]) == 4


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Pipeline/default/kept", "hello"),
        ("Pipeline/default/kept", '{"digest":"1"}'),
        ("Pipeline/default/kept", '{"digest":"1","created_ms":"soon"}\n{}'),
        ("Pipeline/no name at all", '{"digest":"1"}\n{}'),
        ("Machine/default/kept", '{"digest":"1"}\n{}'),
        ("kept", '{"digest":"1"}\n{}'),
    ],
)
def test_a_foreign_entry_is_named(cluster: Cluster, tmp_path: Path, name: str, text: str) -> None:
    backup = cluster.backup(tmp_path / "old.backup")
    manifest = CatalogManifest(entries=[CatalogManifestEntry(name, text)])
    with pytest.raises(UnreadableObject, match=name):
        with_documents(backup, manifest, tmp_path / "new.backup")
    assert not (tmp_path / "new.backup").exists()


def test_a_state_of_a_newer_release_is_told(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("conveyor_raft.router.levels.FIRST", levels.NEWEST + 1)
        backup = cluster.backup(tmp_path / "old.backup")
    with pytest.raises(BackupUnsuitable, match="upgrade this node"):
        with_documents(backup, CatalogManifest(), tmp_path / "new.backup")
