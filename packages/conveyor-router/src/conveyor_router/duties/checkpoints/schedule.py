"""The checkpoint schedule of one pipeline, during one leader's term.

The time of the last checkpoint is kept in the store, so a new leader continues the schedule. Each
attempt fences the store before it occupies a worker, so an unavailable store delays no other
pipeline. The fencing token is a visible log index, which grows across elections and restores.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable

from conveyor_control.errors import Fenced
from conveyor_grpc.wire.admin_pb2 import CheckpointReport
from conveyor_operations.checkpoints.fenced_store import FencedStore
from conveyor_operations.checkpoints.pause import ScheduledPause
from conveyor_operations.checkpoints.shared import CheckpointStore
from conveyor_operations.errors import UnavailableError
from conveyor_operations.overview.checkpoints import is_overdue
from conveyor_raft.errors import RaftError
from conveyor_raft.router import PipelinePhase, PipelineRecord, RouterCommand, RouterState
from conveyor_registry.core.matching import parsed_pipeline
from conveyor_registry.model.policies import CheckpointPolicy
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.checkpoints.resources import Resources, SharedStore
from conveyor_router.duties.checkpoints.worker import FAILURES, Job
from conveyor_sdk.process.backoff import Backoff

HOLDER = "scheduled checkpoint"
"""The start of the holder's name in the pauses of scheduled checkpoints."""
POLL_S = 1.0
RETRY_S, RETRY_MAX_S = 10.0, 600.0

_log = logging.getLogger(__name__)


class Schedule:
    """Takes the checkpoints of one incarnation of a pipeline, under one policy.

    Attributes:
        holder: The name under which the current attempt pauses the pipeline, or "".
    """

    def __init__(
        self,
        plane: ControlPlane,
        record: PipelineRecord,
        policy: CheckpointPolicy,
        resources: Resources,
        run_job: Callable[[Job], Awaitable[None]],
    ) -> None:
        self.holder = ""
        self._plane = plane
        self._pipeline = record.pipeline_id
        self._incarnation = record.created_ms
        self._policy = policy
        self._resources = resources
        self._run_job = run_job
        self._location = policy.to or "the default location"
        self._shared: SharedStore | None = None
        self._store: FencedStore | None = None
        self._failure = ""
        self._is_idle = False
        self._started_ms = plane.now_ms()

    def report(self) -> CheckpointReport:
        """Return the status. It has no interval while no checkpoint is needed."""
        report = CheckpointReport(place=self._location.partition("?")[0], failure=self._failure)
        if not self._is_idle:
            report.every_ms = self._policy.every_ms
        if self._store and (last := self._store.record).stored_ms:
            report.stored_ago_ms = max(0, self._plane.wall_ms() - last.stored_ms)
            report.rested_ms = last.paused_ms
        elif not self._failure:
            waited_ms = self._plane.now_ms() - self._started_ms
            if is_overdue(CheckpointReport(every_ms=report.every_ms, stored_ago_ms=waited_ms)):
                report.failure = "the first checkpoint has not finished yet"
        return report

    async def run(self) -> None:
        """Take checkpoints until cancelled. No failure reaches the leader's other duties."""
        backoff = self._backoff()
        while True:
            try:
                wait_s = await self._attempt()
            except Exception as error:
                failure = str(error) or type(error).__name__
                if failure != self._failure:
                    _log.error(
                        "cannot take a checkpoint of %s; retrying: %s",
                        self._pipeline,
                        failure,
                        exc_info=not isinstance(error, (*FAILURES, RaftError, ValueError)),
                    )
                self._failure, wait_s = failure, backoff.delay()
            else:
                self._failure, backoff = "", self._backoff()
            await asyncio.sleep(wait_s)

    def _backoff(self) -> Backoff:
        return Backoff(RETRY_S, min(RETRY_MAX_S, self._policy.every_ms / 1_000))

    async def _attempt(self) -> float:
        """Take a checkpoint if one is due, and return the seconds until the next attempt."""
        plane, every_ms = self._plane, self._policy.every_ms
        store, token = await self._fence()
        last, record = store.record, self._running()
        self._is_idle = record is None or (
            bool(last.fingerprint) and last.fingerprint == _fingerprint(plane.feed.state, record)
        )
        age_ms = plane.wall_ms() - last.stored_ms
        if abs(age_ms) < every_ms:  # The previous leader's clock may have been ahead.
            return (every_ms - age_ms) / 1_000
        if record is None:
            self._failure = ""
            while self._running() is None:  # noqa: ASYNC110 - cheaper than waking on every commit
                await asyncio.sleep(POLL_S)
            self._started_ms = plane.now_ms()
            return 0
        if not self._is_idle:
            async with self._resources.workers:
                if not await self._take(token):
                    return 0
            await store.acquire(token)  # Loads what the worker has recorded.
            _log.info("stored a checkpoint of %s in %s", self._pipeline, self.report().place)
        return every_ms / 1_000

    async def _fence(self) -> tuple[FencedStore, int]:
        """Fence all earlier attempts, and return the store and the new token."""
        if self._shared is None or self._store is None:
            namespace = self._pipeline.partition("/")[0]
            self._location = self._plane.checkpoints.locations.resolve(self._policy.to, namespace)
            self._shared = await self._resources.store(self._location)
            location = CheckpointStore(self._shared.store, f"{self._pipeline}/", "")
            self._store = FencedStore(location, self._incarnation)
        async with self._shared.requests:
            token = await self._new_token()
            try:
                await self._store.acquire(token)
            except Fenced as error:
                raise UnavailableError(
                    "a newer leader, or a cluster restored from this one, has taken over the"
                    " location; if both clusters stay in use, choose another `to` in this one"
                ) from error
        return self._store, token

    async def _new_token(self) -> int:
        """Confirm the leadership with a quorum, and return a token above all earlier ones."""
        plane = self._plane
        await plane.propose(RouterCommand.Noop())
        await plane.leader_state()
        plane.require_leading()
        return plane.node.applied_index + plane.node.index_shift

    def _running(self) -> PipelineRecord | None:
        record = self._plane.feed.state.pipelines.get(self._pipeline)
        is_running = record and record.enabled and record.phase is PipelinePhase.RUNNING
        return record if is_running else None

    async def _take(self, token: int) -> bool:
        """Take a checkpoint. Return False if the pipeline stopped while it waited for a worker."""
        plane = self._plane
        record, leader = self._running(), plane.node.leader_member
        if record is None or leader is None:
            return False
        own = plane.options.credentials
        job = Job(
            pipeline=self._pipeline,
            pause=ScheduledPause(f"{HOLDER} {token}", self._incarnation, record.version),
            location=self._location,
            token=token,
            keep=self._policy.keep,
            fingerprint=_fingerprint(plane.feed.state, record),
            router=leader.client_address,
            identity=(own.files, own.trust_domain) if own else None,
        )
        self.holder = job.pause.holder
        try:
            await self._run_job(job)
        finally:
            self.holder = ""
        return True


def _fingerprint(state: RouterState, record: PipelineRecord) -> str:
    """Return a digest of a pipeline's progress, or "" if its positions do not show all of it."""
    sources = {one.id for one in parsed_pipeline(record.manifest).stages if one.source}
    positions = sorted(
        (one.stage, one.partition, one.ordinal, one.position)
        for one in state.positions_of(record.pipeline_id)
        if one.stage in sources
    )
    services = (state.services.get(o.service_id) for o in state.instances_of(record.pipeline_id))
    if any(one and one.push for one in services):
        return ""
    facts = (record.digest, sorted(record.storage_ids.items()), positions)
    return hashlib.sha256(repr(facts).encode()).hexdigest()
