"""List and redrive dead letters in one call, on top of the per-sidecar requests in `sidecars`."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import aclosing

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_operations.dead_letters.sidecars import (
    Answers,
    Connect,
    Holder,
    Redrive,
    Wanted,
    ask,
    possible_holders,
    redrive,
    redrive_request,
)
from conveyor_operations.errors import RejectedError, UnavailableError


async def list_groups(
    client: RouterAdminClient, wanted: Wanted, connect: Connect, *, timeout_s: float
) -> Answers[wire.ListGroupsResponse]:
    """Request the dead-letter groups from every sidecar that may store some.

    Raises:
        NotFoundError: The pipeline does not exist and has left no dead letters.
    """
    answers = await ask(
        await possible_holders(client, wanted.pipeline),
        wanted,
        lambda one, selection: one.groups(selection),
        connect,
        timeout_s=timeout_s,
    )
    if not any(response.groups for response in answers.given.values()):
        namespace, _, name = wanted.pipeline.partition("/")
        await client.get("Pipeline", name, namespace=namespace)
    return answers


def new_redrive_id() -> str:
    """Return a random ID for a redrive."""
    return f"redrive-{secrets.token_hex(4)}"


async def run_redrive(
    client: RouterAdminClient,
    wanted: Wanted,
    connect: Connect,
    on_progress: Callable[[Holder, wire.RedriveProgress], None],
    *,
    replay: str,
    to_stage: str = "",
    rate: float = 0,
    dry_run: bool = False,
) -> Redrive:
    """Run a redrive to completion and return its final state.

    Raises:
        RejectedError: `to_stage` is not a transform or sink of the pipeline.
    """
    request = await redrive_request(
        client, wanted.pipeline, replay=replay, to_stage=to_stage, rate=rate, dry_run=dry_run
    )
    if to_stage and to_stage not in request.stages:
        raise RejectedError(
            f"cannot redrive to stage {to_stage!r} of {wanted.pipeline}",
            f"--to takes one of: {', '.join(request.stages)}",
        )
    state = Redrive()
    async with aclosing(redrive(client, wanted, request, connect)) as states:
        async for state in states:
            if not dry_run and state.holder is not None:
                on_progress(state.holder, state.latest)
    return state


def require_responses(pipeline: str, away: Sequence[Holder], *, asked: bool = True) -> None:
    """Raise `UnavailableError` unless sidecars were queried and all of them responded."""
    if away:
        names = ", ".join(dict.fromkeys(holder.sidecar_id for holder in away))
        raise UnavailableError(
            f"the dead letters of {pipeline} on {names} are unknown",
            "start these sidecars with their data directories, check that they are reachable "
            "from here, and retry",
        )
    if not asked:
        raise UnavailableError(
            f"the dead letters of {pipeline} are unknown: its namespace has no registered sidecar",
            "sidecars store the dead letters; start them with their data directories, and retry",
        )
