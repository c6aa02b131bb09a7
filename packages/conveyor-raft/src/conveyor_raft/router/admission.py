"""Join tokens and revoked identities.

All routers must agree on how often a join token was used and which identities an operator has
revoked. The state holds only public keys, never a token's secret or a private key.

The leader decides when a token has expired and proposes its deletion. Repeated requests for the
same key count as one use. Both tables are bounded.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import (
    CreateJoinToken,
    DeleteJoinToken,
    RevokeIdentity,
    UseJoinToken,
)
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.records import JoinTokenRecord, RevokedIdentity
from conveyor_raft.router.state import RouterState

TOKENS_MAX = 256
"""The maximum number of valid join tokens. Each adds a small cost to every TLS handshake."""
USES_REMEMBERED = 16
REVOKED_MAX = 10_000


def create_join_token(state: RouterState, command: CreateJoinToken, moment: Moment) -> Outcome:
    """Record a new token, unless the table is full."""
    if len(state.join_tokens) >= TOKENS_MAX:
        raise CommandRejected("full", f"there are {TOKENS_MAX} join tokens; delete some")
    state.put(
        JoinTokenRecord(
            token_id=command.token_id,
            public_key=command.public_key,
            role=command.role,
            namespace=command.namespace,
            uses_left=command.uses,
            expires_ms=command.expires_ms,
            created_by=command.created_by,
            created_ms=moment.timestamp_ms,
        )
    )
    return Outcome()


def use_join_token(state: RouterState, command: UseJoinToken, moment: Moment) -> Outcome:
    """Count a use of a token, or reject the command if it has none left."""
    known = state.join_tokens.get(command.token_id)
    if known is None:
        raise CommandRejected("unknown", "there is no such join token, or it has expired")
    if command.used_for in known.used_for:
        return Outcome()
    if not known.uses_left:
        raise CommandRejected("used", "the join token was used as often as it may be")
    used_for = (*known.used_for, command.used_for)[-USES_REMEMBERED:]
    state.put(replace(known, uses_left=known.uses_left - 1, used_for=used_for))
    return Outcome()


def delete_join_token(state: RouterState, command: DeleteJoinToken, moment: Moment) -> Outcome:
    """Delete a token if it exists."""
    known = state.join_tokens.get(command.token_id)
    if known is not None:
        state.drop(known, command.reason)
    return Outcome()


def revoke_identity(state: RouterState, command: RevokeIdentity, moment: Moment) -> Outcome:
    """Revoke an identity's existing certificates until they expire."""
    past = [one for one in state.revoked.values() if one.until_ms <= moment.timestamp_ms]
    for ended in past:
        state.drop(ended, "its certificates have expired")
    if len(state.revoked) >= REVOKED_MAX:
        raise CommandRejected("full", f"{REVOKED_MAX} identities are revoked already")
    state.put(
        RevokedIdentity(
            identity=command.identity,
            issued_before_ms=moment.timestamp_ms,
            until_ms=command.until_ms,
            reason=command.reason,
        )
    )
    return Outcome()
