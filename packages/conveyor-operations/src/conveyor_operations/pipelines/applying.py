"""Load manifests and apply them to the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from conveyor_config import ConfigError, Manifests, ManifestsRefused, load_manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.errors import RejectedError
from conveyor_operations.pipelines.queries import incompatible_state
from conveyor_registry.model import AnyDocument, too_much

SECONDS_EACH = 0.05
"""Extra timeout for each document: ten times what it should take to apply."""


def read_manifests(paths: Sequence[str | Path]) -> Manifests:
    """Load and validate the documents in files and directories.

    Raises:
        RejectedError: A file is unreadable or invalid, or there are no documents.
    """
    try:
        manifests = load_manifests(paths)
    except ManifestsRefused as error:
        raise invalid_manifests(error) from None
    except ConfigError as error:
        raise RejectedError(str(error)) from None
    require_documents(manifests, paths)
    return manifests


def require_documents(manifests: Manifests, paths: Sequence[str | Path]) -> None:
    """Raise `RejectedError` if the files contain no documents."""
    if not len(manifests):
        raise RejectedError(f"no documents found in {', '.join(map(str, paths))}")


def invalid_manifests(error: ManifestsRefused) -> RejectedError:
    """Return an error that lists every problem in every file."""
    errors = sum(problem.is_error for problem in error.problems)
    noun = "problem" if errors == 1 else "problems"
    return RejectedError(f"{errors} {noun}\n{error}", "correct the files")


async def submit(
    client: RouterAdminClient,
    documents: Sequence[AnyDocument],
    *,
    dry_run: bool = False,
    forecast: bool = False,
    allow_reset: Sequence[str] = (),
) -> wire.ApplyResponse:
    """Apply documents atomically. The response reports rejected documents; see `rejections`.

    Raises:
        RejectedError: The documents exceed the size limit of one apply.
    """
    sent = [document.canonical() for document in documents]
    if excess := too_much(sent):
        raise RejectedError(excess)
    return await client.apply(
        sent,
        dry_run=dry_run,
        forecast=forecast,
        allow_reset=allow_reset,
        incompatible_state=await incompatible_state(client, documents),
    )
