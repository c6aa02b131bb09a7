"""Bring the routers and the volume up to date with a release.

Positions are stored on the routers and state on the volume. If one of them is empty, starting would
repeat or miscount records, so that needs the operator's decision.

The routers validate a manifest against running services, so it is applied in a second step. Its
pipelines are paused until then, so that new code never runs with an old manifest.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from conveyor_cli.deploy.code_updates import update_code
from conveyor_cli.deploy.release import CODE, Release
from conveyor_cli.deploy.volume import APPLIED, BACKUP, PIPELINES, SIDECAR, Phase, Volume
from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.screen import Screen
from conveyor_cli.errors import CommandFailed
from conveyor_cli.manifests import load_checked
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError, UnreachableError
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials, own_key
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_operations.pipelines.pausing import enable
from conveyor_raft.cli.commands.restore import restore_running
from conveyor_raft.cli.options import Reach
from conveyor_raft.config import TlsConfig

TRUST_DOMAIN = "conveyor"
TIMEOUT_S = 30.0
SERVICES_S = 60.0
"""How long a rejection is not reported, because the services may still be starting."""
RETRY_S = 2.0
_NEEDS_DRAIN = "only while no record is in flight"


class UndecidedError(CommandFailed):
    """The operator must say which state the deployment starts with."""


@dataclass(frozen=True, slots=True)
class Issuer:
    """Issues certificates with the cluster's certificate authority."""

    certificates: bytes
    authority: Authority

    def issue(self, principal: Principal, directory: Path) -> IdentityFiles:
        """Write a new certificate to an identity directory, and keep any key that it has."""
        files = IdentityFiles.within(directory)
        key = own_key(files).public_key()
        write_whole(files.authorities, self.certificates)
        issued = self.authority.issue(principal, key, TRUST_DOMAIN, time.time())
        write_whole(files.certificate, issued)
        return files


@dataclass(frozen=True, slots=True)
class Preparation:
    """The preparation of one release. It can be interrupted and repeated at any point."""

    release: Release
    directory: Path
    volume: Volume
    endpoints: Sequence[str]
    issuer: Issuer | None
    log: Screen

    def before_start(self) -> None:
        """Restore imported positions, update the code and issue certificates.

        Raises:
            UndecidedError: The volume or the routers are empty.
            CommandFailed: The release cannot be started.
            ControlError: The routers are unavailable.
            RaftError: The imported positions were not restored.
        """
        release, volume = self.release, self.volume
        with volume.locked(), tempfile.TemporaryDirectory() as scratch:
            if volume.phase in (Phase.NEW, Phase.IMPORTING):
                raise UndecidedError(
                    f"{release.name} has no state, so it would process every record again",
                    next_move=f"run `conveyor migrate export` on the project and `{release.migrate}"
                    f" import - < FILE`; or start from scratch with `{release.migrate} skip`",
                )
            if self.issuer:
                sidecar = Principal(Role.SIDECAR, release.name, release.namespace)
                self.issuer.issue(sidecar, volume.path / SIDECAR / "identity")
                self.issuer.issue(Principal(Role.OPERATOR, "deploy"), volume.records / "identity")
            asyncio.run(self._update(Path(scratch)))

    def after_start(self) -> None:
        """Apply changed manifests, and retry until the routers accept them.

        Raises:
            ControlError: The routers are unavailable.
        """
        if self.volume.read(APPLIED) != (digest := self._digest()):
            asyncio.run(self._apply())
            self.volume.enter(Phase.STARTED)
            self.volume.write(APPLIED, digest)

    @property
    def _files(self) -> list[Path]:
        return [self.directory / CODE / name for name in self.release.manifests]

    def _digest(self) -> str:
        documents = load_checked(self._files).documents
        return hashlib.sha256(b"".join(one.canonical() for one in documents)).hexdigest()

    @asynccontextmanager
    async def _routers(self) -> AsyncIterator[RouterAdminClient]:
        files, security = IdentityFiles.within(self.volume.records / "identity"), None
        if files.complete:
            security = CallSecurity.to_routers(Credentials(files, TRUST_DOMAIN))
        async with LeaderChannel(self.endpoints, security=security) as channel:
            yield RouterAdminClient(channel, timeout_s=TIMEOUT_S)

    async def _update(self, scratch: Path) -> None:
        phase, digest = self.volume.phase, self._digest()
        async with self._routers() as admin:
            has_pipelines = bool((await admin.list("Pipeline")).resources)
            if phase == Phase.STARTED and not has_pipelines:
                raise UndecidedError(
                    f"{self.release.name} has run before, but its routers have no pipelines, so it "
                    "would process every record again",
                    next_move="restore the routers with `conveyor restore`; or read every source "
                    f"from its start with `{self.release.migrate} skip`",
                )
            if phase == Phase.IMPORTED and has_pipelines:
                raise UndecidedError(
                    "the routers already have pipelines, whose positions the import would replace",
                    next_move="to accept that, delete them with `conveyor delete pipeline`",
                )
            if phase in (Phase.IMPORTED, Phase.RESTORING):
                await self._restore(admin, scratch)
            if phase != Phase.STARTED or self.volume.read(APPLIED) != digest:
                await self._pause(admin)
        update_code(self.directory / CODE, self.volume)

    async def _restore(self, admin: RouterAdminClient, scratch: Path) -> None:
        members, tls = (await admin.cluster_status()).members, None
        if self.issuer:  # Only a router may replace the whole state.
            router = Principal(Role.ROUTER, str(members[0].node_id))
            files = self.issuer.issue(router, scratch / "router")
            tls = TlsConfig(
                certificate=files.certificate,
                key=files.key,
                ca=files.authorities,
                trust_domain=TRUST_DOMAIN,
            )
        reach = Reach(tuple(one.raft_address for one in members), TIMEOUT_S, tls)
        self.volume.enter(Phase.RESTORING)
        await restore_running(
            reach, self.volume.records / BACKUP, validate_only=False, confirm=None
        )
        self.volume.enter(Phase.STARTED)
        self.log.say("prepare", "the routers have the imported positions")

    async def _pause(self, admin: RouterAdminClient) -> None:
        """Pause the pipelines. Without a sidecar, that cannot drain the records in flight."""
        documents = [one.canonical() for one in load_checked(self._files).documents]
        for answer in (await admin.apply(documents, dry_run=True)).documents:
            if any(_NEEDS_DRAIN in problem.message for problem in answer.problems):
                raise CommandFailed(
                    f"the stages or edges of the exactly-once pipeline {answer.name} have changed, "
                    "but it was not drained, so records could be written twice",
                    next_move="start the previous version, run `conveyor pause "
                    f"{answer.namespace}/{answer.name}`, and deploy this version again",
                )
        self.volume.write(APPLIED, "")
        for namespace, name, *_ in json.loads(self.volume.read(PIPELINES) or "[]"):
            with suppress(NotFoundError):
                await enable(admin, namespace, name, enabled=False)

    async def _apply(self) -> None:
        async with self._routers() as admin:
            manifests = AppliedManifests(admin, self.log, self.volume.records / PIPELINES)
            for _ in range(int(SERVICES_S / RETRY_S)):
                await asyncio.sleep(RETRY_S)
                await manifests.apply_early(self._files)
                if not manifests.rejected:
                    break
            if not await manifests.apply(self._files):
                raise UnreachableError("the manifests were not applied")
            while manifests.rejected:
                await asyncio.sleep(RETRY_S)
                await manifests.retry()
