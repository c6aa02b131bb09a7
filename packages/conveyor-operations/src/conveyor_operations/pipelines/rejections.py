"""Interpret the routers' response to an apply: what was rejected, and how to proceed."""

from conveyor_grpc.wire import admin_pb2 as wire

ALL_STAGES = ("*",)

_OUTCOMES = {
    wire.APPLY_OUTCOME_CREATED: "created",
    wire.APPLY_OUTCOME_UPDATED: "updated",
    wire.APPLY_OUTCOME_UNCHANGED: "unchanged",
    wire.APPLY_OUTCOME_REFUSED: "refused",
    wire.APPLY_OUTCOME_SKIPPED: "skipped",
}


def outcome_word(answer: wire.AppliedDocument) -> str:
    """Return `created`, `updated`, `unchanged`, `refused` or `skipped`."""
    return _OUTCOMES.get(answer.outcome, "unknown")


def rejected(response: wire.ApplyResponse) -> int:
    """Return the number of rejected documents."""
    return sum(one.outcome == wire.APPLY_OUTCOME_REFUSED for one in response.documents)


def rejection_message(response: wire.ApplyResponse) -> str:
    """Return the error message for a rejected apply."""
    count = rejected(response)
    noun = "document was" if count == 1 else "documents were"
    return f"{count} {noun} rejected; nothing was changed"


def unconfirmed(response: wire.ApplyResponse) -> list[str]:
    """Return the stages of rejected documents that would lose data, as `allow_reset` takes them."""
    return [
        f"{answer.namespace}/{answer.name}/{one.stage}"
        for answer in response.documents
        if answer.outcome == wire.APPLY_OUTCOME_REFUSED
        for one in answer.effects
        if one.needs_confirmation
    ]


def after_rejection(response: wire.ApplyResponse, *, allow_reset: bool) -> str:
    """Return what the user can do about a rejected apply."""
    if unconfirmed(response) and not allow_reset:
        return "correct the files, or confirm the reset with --allow-reset"
    return "correct the files"
