"""A join token authenticates its holder for as long as it is valid."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from conveyor_config import RouterSettings
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Role
from conveyor_raft.router import JoinTokenRecord
from conveyor_raft.transport.tls_identity import AuthContext
from conveyor_router.identity.live_tokens import LiveTokens
from conveyor_router.identity.own_identity import own_identity


def shown_by(security: CallSecurity) -> AuthContext:
    """Return the gRPC auth context of a peer's connection."""
    chain = x509.load_pem_x509_certificates(security.newest().chain)
    own, *others = (one.public_bytes(Encoding.PEM) for one in chain)
    return {
        "transport_security_type": [b"ssl"],
        "ssl_tls_version": [b"TLSv1.3"],
        "x509_pem_cert": [own],
        "x509_pem_cert_chain": others,
    }


@pytest.mark.asyncio
async def test_a_newcomer_is_proved_once_and_not_without_his_token(tmp_path: Path) -> None:
    """Verification takes half a millisecond, and the holder may call often."""
    tokens = LiveTokens(pods=False)
    settings = RouterSettings(node_id=1, data_dir=tmp_path, listen_addr="10.0.0.1:50051")
    own = await own_identity(settings, tokens)
    assert own.authority is not None
    token = JoinToken.create(own.authority.certificate, "conveyor", ("10.0.0.1:50051",))
    record = JoinTokenRecord(
        token_id=token.token_id,
        public_key=token.public_key,
        role="sidecar",
        uses_left=1,
        expires_ms=round(time.time() * 1000) + 60_000,
    )
    tokens.update({token.token_id: record})
    context = shown_by(CallSecurity.to_join(token, time.time()))
    known = own.credentials.caller(context)
    assert known.principal.role is Role.NEWCOMER
    assert own.credentials.caller(context) is known
    tokens.update({})
    with pytest.raises(ValueError, match="token"):
        own.credentials.caller(context)
