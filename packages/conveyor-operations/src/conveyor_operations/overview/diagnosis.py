"""Ask the routers why one pipeline is slow or stuck; they may be the reason themselves."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import DeadlineError, NotLeaderError, NotReadyError, UnreachableError
from conveyor_operations.overview.cluster import ClusterView, ask_all, view_of
from conveyor_operations.overview.why import Explanation, explain, explain_outage, with_disks

POLL_S = 0.5


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The answer, and what it was found in: without a leader the view has no pipeline."""

    explanation: Explanation
    view: ClusterView


async def diagnose(
    client: RouterAdminClient, endpoints: Sequence[str], name: str, namespace: str = ""
) -> Diagnosis:
    """Return why a pipeline is slow or stuck, or that it is neither.

    Raises:
        NotFoundError: there is no such pipeline.
        ControlError: no router answers, or the leader does not and nothing says why.
    """
    try:
        status = await client.pipeline_status(name, namespace=namespace)
    except (NotLeaderError, NotReadyError, UnreachableError, DeadlineError) as error:
        view = view_of(await ask_all(client, endpoints), trouble=error.message)
        if not view.hindrance or not any(member.answer for member in view.members):
            raise
        return Diagnosis(explain_outage(view), view)
    view = view_of(await ask_all(client, endpoints), [status])
    return Diagnosis(with_disks(explain(status), view), view)


async def explain_pipeline(
    client: RouterAdminClient,
    endpoints: Sequence[str],
    name: str,
    namespace: str,
    *,
    timeout_s: float,
) -> Explanation:
    """Diagnose a pipeline, waiting up to `timeout_s` for the first heartbeats to a new leader."""
    deadline = time.monotonic() + timeout_s
    while True:
        diagnosis = await diagnose(client, endpoints, name, namespace)
        if not _awaits_first_report(diagnosis) or time.monotonic() >= deadline:
            return diagnosis.explanation
        await asyncio.sleep(POLL_S)


def _awaits_first_report(diagnosis: Diagnosis) -> bool:
    """Whether the answer depends on a heartbeat that is due, as just after an election."""
    silent = [one for status in diagnosis.view.pipelines for one in status.silent_sidecars]
    return diagnosis.explanation.unknown and not any(
        one.stages and one.HasField("silent_ms") for one in silent
    )
