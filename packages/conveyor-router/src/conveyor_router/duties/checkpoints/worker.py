"""Takes one scheduled checkpoint in a child process of the leader.

Encoding and merging a large state takes CPU time and memory that the router cannot spare. The child
reads a `Job` from standard input, prints its error if it fails, and exits when the router does. In
a secured cluster it has the permissions of an operator of the pipeline's namespace.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

from pydantic import BaseModel

from conveyor_control.errors import ClusterError
from conveyor_grpc.core_dumps import forbid_core_dumps
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.credentials import Credentials, IdentityError
from conveyor_grpc.identity.files import IdentityFiles
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_operations.checkpoints.fenced_store import FencedStore
from conveyor_operations.checkpoints.file import CheckpointError
from conveyor_operations.checkpoints.locations import checkpoint_store
from conveyor_operations.checkpoints.pause import ScheduledPause
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.taking import take_shared
from conveyor_operations.errors import OperationError, UnavailableError
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.core.observations import DRAIN_MAX_MS
from conveyor_router.dashboard.delegated_client import DelegatedClient

DRAIN_TIMEOUT_S = 0.8 * DRAIN_MAX_MS / 1_000
"""Ends the pause before the planner stops the pipeline by force, which would redeliver records."""
JOB_TIMEOUT_HOURS = 6
FAILURES = (OperationError, ControlError, ClusterError, CheckpointError, IdentityError, OSError)
_USER = "scheduled-checkpoints"


class Job(BaseModel):
    """One attempt to take a checkpoint."""

    pipeline: str
    pause: ScheduledPause
    location: str
    token: int
    keep: int
    fingerprint: str
    router: str
    identity: tuple[IdentityFiles, str] | None
    """The router's certificate files and trust domain, in a secured cluster."""


async def run_in_child(job: Job, scratch_prefix: str) -> None:
    """Run a job, and kill its process if this call is cancelled.

    Raises:
        UnavailableError: The job failed.
    """
    scratch = tempfile.mkdtemp(prefix=scratch_prefix)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.to_thread, shutil.rmtree, scratch, ignore_errors=True)
        child = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", __name__, scratch),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        assert child.stdin is not None
        assert child.stdout is not None
        try:
            async with asyncio.timeout(JOB_TIMEOUT_HOURS * 3_600):
                child.stdin.write(f"{job.model_dump_json()}\n".encode())
                failure = (await child.stdout.read()).decode(errors="replace")
                status = await child.wait()
        except TimeoutError:
            raise UnavailableError(f"it took more than {JOB_TIMEOUT_HOURS} hours") from None
        finally:
            with contextlib.suppress(ProcessLookupError):
                child.kill()
            child.stdin.close()
    if status:
        raise UnavailableError(
            failure or f"its process exited with {status}; check the leader's log and free memory"
        )


async def _take(job: Job) -> None:
    ref = PipelineRef(*job.pipeline.split("/"))
    credentials = Credentials(*job.identity) if job.identity else None
    user = Principal(Role.OPERATOR, _USER, ref.namespace)
    calls = DelegatedClient(job.router, credentials, user if credentials else None)
    store = FencedStore(checkpoint_store(job.location, job.pipeline), job.pause.incarnation)
    await store.acquire(job.token)
    async with calls.admin() as client:
        _, taken = await take_shared(
            client,
            ref,
            store.location,
            DRAIN_TIMEOUT_S,
            Progress(lambda _: None),
            scheduled=job.pause,
            connect=calls.sidecar,
        )
    await store.finish(job.keep, taken.paused_s, job.fingerprint)


def _exit_with_router(scratch: str) -> None:
    os.read(sys.stdin.fileno(), 1)
    shutil.rmtree(scratch, ignore_errors=True)
    os._exit(1)


def _main(scratch: str) -> None:
    forbid_core_dumps()
    with contextlib.suppress(OSError):  # If memory runs out, Linux kills this process first.
        Path("/proc/self/oom_score_adj").write_text("1000")
    tempfile.tempdir = scratch
    job = Job.model_validate_json(sys.stdin.buffer.readline())
    threading.Thread(target=_exit_with_router, args=[scratch], daemon=True).start()
    try:
        asyncio.run(_take(job))
    except FAILURES as error:
        sys.stdout.write(str(error))
        sys.exit(1)


if __name__ == "__main__":
    _main(sys.argv[1])
