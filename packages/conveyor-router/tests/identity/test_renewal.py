"""A router renews certificates once it has caught up with a leader, and then also without one."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from conveyor_config.settings import RouterSecuritySection
from conveyor_grpc.errors import NotReadyError
from conveyor_grpc.identity.authority import Authority, new_key, request_for
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import RenewRequest
from conveyor_router.identity import identity_service

pytestmark = pytest.mark.asyncio


async def test_only_a_router_that_has_caught_up_renews_in_a_leader_outage(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(identity_service, "caller", lambda: Principal(Role.READER, "bob"))
    authority = Authority.create(time.time())
    trusted = SimpleNamespace(authorities_pem=authority.pem)
    credentials = SimpleNamespace(trust_domain="conveyor", newest=lambda: trusted)
    own: Any = SimpleNamespace(authority=authority, credentials=credentials)
    leader, follower, other = three.routers

    def started() -> Any:
        return identity_service.IdentityServicer(follower.plane, own, RouterSecuritySection())

    before = started()
    monkeypatch.setattr(before.certificates, "run", AsyncMock())
    await before.run()
    for router in (other, leader):
        await router.plane.node.shutdown(transfer=False)

    request = RenewRequest(request=request_for(new_key()))
    assert (await before.Renew(request, None)).certificate
    with pytest.raises(NotReadyError, match="has not caught up with a leader"):
        await started().Renew(request, None)
