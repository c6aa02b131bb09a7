"""A router takes its certificate from the first available source, and renews it."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from conveyor_config import ConfigError, RouterSettings
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import Cluster, IdentityFiles
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_router.identity.live_tokens import LiveTokens
from conveyor_router.identity.own_identity import OwnIdentity, is_secured, own_identity

pytestmark = pytest.mark.asyncio
ELSEWHERE = {"listen_addr": "10.0.0.1:50051", "raft_addr": "10.0.0.1:50052"}


def settings(folder: Path, **given: Any) -> RouterSettings:
    return RouterSettings(node_id=1, data_dir=folder, **given)


async def found(one: RouterSettings) -> OwnIdentity:
    return await own_identity(one, LiveTokens(pods=False))


async def test_who_can_be_reached_is_secured(tmp_path: Path) -> None:
    """The exceptions are a trusted network, and loopback without an earlier certificate."""
    assert not is_secured(settings(tmp_path))
    assert is_secured(settings(tmp_path, **ELSEWHERE))
    assert is_secured(settings(tmp_path, raft_addr="10.0.0.1:50052"))
    assert not is_secured(settings(tmp_path, **ELSEWHERE, insecure=True))
    await found(settings(tmp_path))
    assert is_secured(settings(tmp_path))


async def test_the_first_router_makes_the_authority_once(tmp_path: Path) -> None:
    """A restart keeps the CA and issues a new certificate. The directory may be a new disk."""
    (tmp_path / "lost+found").mkdir()
    first = await found(settings(tmp_path, **ELSEWHERE))
    again = await found(settings(tmp_path, **ELSEWHERE))
    assert first.authority is not None
    assert again.authority is not None
    assert first.authority.pem == again.authority.pem
    assert first.credentials.newest().key_pem == again.credentials.newest().key_pem
    assert again.credentials.principal == Principal(Role.ROUTER, "1")
    assert Cluster.read(tmp_path / "identity") == Cluster("conveyor", ("10.0.0.1:50051",))
    files = IdentityFiles.within(tmp_path / "identity")
    assert files.authority_key is not None
    assert files.authority_key.stat().st_mode & 0o777 == 0o600


async def test_routers_that_begin_together_need_one_authority(tmp_path: Path) -> None:
    """Otherwise each would create its own CA. The error lists the alternatives."""
    peers = {**ELSEWHERE, "peers": ("10.0.0.2:50052",)}
    with pytest.raises(ConfigError, match="conveyor token create --router"):
        await found(settings(tmp_path / "one", **peers))
    made = Authority.create(time.time())
    (tmp_path / "ca.pem").write_bytes(made.pem)
    (tmp_path / "ca.key").write_bytes(made.key_pem)
    security = {"ca": tmp_path / "ca.pem", "ca_key": tmp_path / "ca.key"}
    own = await found(settings(tmp_path / "one", **peers, security=security))
    assert own.credentials.newest().authorities_pem == made.pem
    again = await found(settings(tmp_path / "one", **peers))
    assert again.authority is not None
    assert again.authority.pem == made.pem


async def test_a_router_of_an_open_cluster_makes_no_authority_of_its_own(tmp_path: Path) -> None:
    """The other routers would create their own CAs, which would split the cluster."""
    (tmp_path / "LOCK").touch()
    with pytest.raises(ConfigError, match="previously ran without certificates"):
        await found(settings(tmp_path, **ELSEWHERE))


async def test_the_certificate_of_another_router_is_refused(tmp_path: Path) -> None:
    """Copying the identity directory is a common mistake."""
    await found(settings(tmp_path))
    files = IdentityFiles.within(tmp_path / "identity")
    given = {"certificate": files.certificate, "key": files.key, "ca": files.authorities}
    other = RouterSettings(node_id=2, data_dir=tmp_path / "two", security=given)
    with pytest.raises(ConfigError, match="issued to router 1, but this process is router 2"):
        await found(other)


async def test_a_renewal_keeps_the_key(tmp_path: Path) -> None:
    """Only one file changes, so the renewal is atomic."""
    own = await found(settings(tmp_path))
    before = own.credentials.newest()
    own.renew()
    after = own.credentials.newest()
    assert after.key_pem == before.key_pem
    assert after.chain_pem != before.chain_pem
    assert not own.credentials.is_old
    later = Credentials(own.credentials.files, "conveyor", wall=lambda: time.time() + 30 * 3600)
    assert later.is_old


async def test_a_token_for_another_trust_domain_is_no_way_in(tmp_path: Path) -> None:
    """The error names the missing setting."""
    own = await found(settings(tmp_path / "one"))
    assert own.authority is not None
    token = JoinToken.create(own.authority.certificate, "other", ("127.0.0.1:1",))
    with pytest.raises(ConfigError, match=r"set security\.trust_domain"):
        await found(settings(tmp_path / "two", join=str(token)))
    with pytest.raises(ConfigError, match="not a join token"):
        await found(settings(tmp_path / "two", join="secret"))
