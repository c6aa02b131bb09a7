"""Query the routers to explain a slow or stuck pipeline. The routers may be the cause."""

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
    """An explanation and the view that it is based on. Without a leader, the view has no
    pipeline.
    """

    explanation: Explanation
    view: ClusterView


async def diagnose(
    client: RouterAdminClient, endpoints: Sequence[str], name: str, namespace: str = ""
) -> Diagnosis:
    """Explain why a pipeline is slow or stuck, or report that it is neither.

    Raises:
        NotFoundError: The pipeline does not exist.
        ControlError: No router responds, or the leader is unavailable for an unknown reason.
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
    """Return whether the explanation depends on a heartbeat that is due, as after an election."""
    silent = [one for status in diagnosis.view.pipelines for one in status.silent_sidecars]
    return diagnosis.explanation.unknown and not any(
        one.stages and one.HasField("silent_ms") for one in silent
    )
