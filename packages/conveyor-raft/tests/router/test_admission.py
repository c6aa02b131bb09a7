"""Join tokens enforce their number of uses, and revocations persist."""

from __future__ import annotations

import pytest

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState, admission

C = RouterCommand
TOKEN = {"token_id": "0f", "public_key": b"\x02", "role": "sidecar", "expires_ms": 10**12}


def test_a_use_is_one_key_however_often_it_asks(log) -> None:
    """Repeated use with the same key counts once, so a lost response can be retried."""
    log(C.CreateJoinToken(**TOKEN, uses=2))
    for key in ("a", "a", "b", "a"):
        log(C.UseJoinToken(token_id="0f", used_for=key))
    assert log.state.join_tokens["0f"].uses_left == 0
    with pytest.raises(CommandRejected, match="as often as it may be"):
        log(C.UseJoinToken(token_id="0f", used_for="c"))


def test_a_token_that_is_gone_lets_nobody_in(log) -> None:
    """A deleted token cannot be used, and deleting it twice is allowed."""
    log(C.CreateJoinToken(**TOKEN))
    log(C.DeleteJoinToken(token_id="0f", reason="lost"))
    assert not log(C.DeleteJoinToken(token_id="0f")).changed
    with pytest.raises(CommandRejected, match="no such join token"):
        log(C.UseJoinToken(token_id="0f", used_for="a"))


def test_there_is_a_bound_for_tokens(log, monkeypatch: pytest.MonkeyPatch) -> None:
    """The number of tokens is limited, because each adds cost to every handshake."""
    monkeypatch.setattr(admission, "TOKENS_MAX", 1)
    log(C.CreateJoinToken(**TOKEN))
    with pytest.raises(CommandRejected, match="delete some"):
        log(C.CreateJoinToken(**{**TOKEN, "token_id": "10"}))


def test_who_is_revoked_is_remembered_as_long_as_his_certificates(log) -> None:
    """A revocation survives snapshots and is dropped after `until_ms`."""
    log(C.RevokeIdentity(identity="/operator/ann", until_ms=10**13, reason="left"))
    again = RouterState.from_bytes(log.state.to_bytes())
    assert again.revoked == log.state.revoked
    assert again.revoked["/operator/ann"].issued_before_ms > 0
    log(C.RevokeIdentity(identity="/operator/bob", until_ms=1))
    log(C.RevokeIdentity(identity="/operator/eve", until_ms=10**13))
    assert set(log.state.revoked) == {"/operator/ann", "/operator/eve"}
