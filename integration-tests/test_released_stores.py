"""Certificates, router data, backups and control stores of each release open with today's code."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path

import pytest
from compatibility import stored
from harness.deployment import deployed
from harness.recorded import control, interrupted, secured
from harness.recorded.control import ONE, TWO
from harness.recorded.selection import directories

from conveyor_control import (
    Acquired,
    Archive,
    AssignmentSnapshotStore,
    CatalogManifestStore,
    CheckpointDecisionStore,
    Decision,
    Fenced,
    FencedRegister,
    LeaderLeaseStore,
    RaftKv,
    Verdict,
)
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import Cluster, IdentityFiles
from conveyor_raft import RaftConfig, RaftNode, RouterStateMachine

pytestmark = pytest.mark.asyncio


def recordings(name, *, starts_cluster=False):
    """Run a test once for each release that has a recording of this name."""
    found = directories(f"stored/{name}", starts_cluster=starts_cluster)
    return pytest.mark.parametrize("copy", found, indirect=True)


@pytest.fixture
def copy(request, tmp_path: Path) -> Path:
    return shutil.copytree(request.param, tmp_path / "copy")


@recordings("secured")
@pytest.mark.parametrize(
    ("directory", "uri"),
    [
        ("router-1/identity", "spiffe://conveyor/raft/node/1"),
        ("sidecar/identity", "spiffe://conveyor/ns/default/sidecar/etl"),
        ("operator", "spiffe://conveyor/operator/ann"),
    ],
)
async def test_a_certificate_is_accepted_at_the_time_of_the_recording(copy, directory, uri):
    recorded_at = json.loads((copy / "facts.json").read_text())["recorded_at"]
    domain = Cluster.read(copy / "operator").trust_domain
    files = IdentityFiles.within(copy / directory)
    credentials = Credentials(files, domain, wall=lambda: recorded_at)
    assert credentials.principal.uri(domain) == uri
    assert not credentials.has_expired


@pytest.mark.long
@recordings("secured")
async def test_a_secured_router_keeps_its_authority_and_admits_its_sidecar(copy):
    """The sidecar has a token because its certificate expires three days after the recording."""
    keys = [*copy.glob("*/identity/*key.pem"), copy / "router-1/identity/authorities.pem"]
    before = [file.read_bytes() for file in keys]
    settings = {"CONVEYOR_CLUSTER__ACCEPT_COPIED_DATA": "true"}
    async with secured.logged_in(copy, settings) as operator:
        await operator.until('"pipelines": 50', "get", "namespaces", "-o", "json")
        await operator.join_sidecar()
    assert [file.read_bytes() for file in keys] == before


@recordings("secured")
@pytest.mark.parametrize("origin", ["data directory", "backup"])
async def test_tokens_revocations_and_quotas_are_read_back(copy, origin):
    """A bare Raft node reads them, because a router would remove those that have expired."""
    directory, unused = copy / "router-1", [1, 5]
    if origin == "backup":
        directory, unused = copy / "restored", [1]
        restore = ("restore", str(copy / stored.BACKUP), "--node-id=1", "--member=1=127.0.0.1:1")
        await asyncio.to_thread(stored.run_raft, *restore, f"--data-dir={directory}")
    config = RaftConfig(node_id=1, data_dir=directory, accept_copied_data=True)
    async with RaftNode(config, RouterStateMachine()) as node:
        await node.wait_for_leader(timeout=30)
        state = await node.state()
    assert sorted(token.uses_left for token in state.join_tokens.values()) == unused
    assert [one.reason for one in state.revoked.values()] == ["by operator ann: left the team"]
    (namespace,) = state.manifests.values()
    assert json.loads(namespace.document)["spec"] == {"quota": {"pipelines": 50, "sidecars": 7}}


@recordings("interrupted", starts_cluster=True)
async def test_a_new_cluster_is_restored_from_the_automatic_backups(copy, tmp_path):
    async with deployed(tmp_path / "new", routers=1) as running:
        code, output = await running.said("restore", "--yes", str(copy / "backups"))
        assert code == 0, output
        listed = await running.tells('"items"', "get", "pipelines", "-o", "json")
    names = [pipeline["name"] for pipeline in json.loads(listed)["items"]]
    assert sorted(names) == sorted(interrupted.PIPELINES)


@recordings("control")
@pytest.mark.parametrize("kind", control.KINDS)
async def test_a_control_store_is_read_back_and_continued(copy, kind):
    async with control.opened(kind, copy) as store:
        leases = LeaderLeaseStore(store, control.LEASE_MS)
        lease = await leases.load()
        assert (lease.owner, lease.token, lease.expires_at_ms) == (TWO, 2, 21_000)
        assert isinstance(await leases.try_acquire(ONE, now_ms=30_000), Acquired)
        assert (await leases.load()).token == 3

        register = FencedRegister(store, "jobs")
        assert (await register.read()).value == b"nightly report"
        with pytest.raises(Fenced):
            await register.write(6, b"from a former leader")

        assignments = AssignmentSnapshotStore(store)
        newest = await assignments.load()
        assert (newest.version, newest.token, dict(newest.vnodes)) == (2, 7, {0: ONE, 1: TWO})
        assert await assignments.acknowledged(2, [ONE, TWO]) == {TWO}

        decisions = CheckpointDecisionStore(store)
        assert [await decisions.is_committed(epoch) for epoch in range(1, 5)] == [True, False] * 2
        assert (await decisions.decide(Decision(4, Verdict.Commit))).verdict == Verdict.Abort

        catalog = await CatalogManifestStore(store).load()
        entries = [(entry.name, entry.ddl) for entry in catalog.entries]
        assert entries == [("orders", "create orders"), ("daily", "create daily")]

        assert await RaftKv(store, TWO).read_from(ONE, "load/ü") == "0.5"

        archive = Archive(store, "archive")
        version = await archive.newest()
        await archive.fetch(version, copy / "fetched")
        assert (copy / "fetched").read_bytes() == control.ARCHIVED
        assert version.facts == {"reason": "test"}
