"""A sidecar replaces a rejected certificate with a new token, and only then."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from harness.issuing_router import ANN, IssuingRouter, issuing_router

from conveyor_cli.processes import wait_until
from conveyor_config import RouterSettings, SidecarSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.errors import ControlError, RefusedError, UnauthenticatedError
from conveyor_grpc.identity import authority as authority_module
from conveyor_grpc.identity.authority import Authority, new_key, request_for
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import sidecar_of_pod
from conveyor_grpc.wire.identity_pb2 import JoinRequest
from conveyor_router.identity import identity_service
from conveyor_router.identity.token_review import ServiceAccount
from conveyor_sidecar.own_identity import USED_TOKEN, own_identity, request_certificate
from conveyor_sidecar.rejoin import Rejoin

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


class Sidecar:
    """The identity files of a sidecar with two processes, and its token file."""

    def __init__(self, directory: Path) -> None:
        self.token = directory / "token"
        self.own, self.workers = directory / "etl", {2: directory / "etl-2"}

    async def give_token(self, router: IssuingRouter) -> None:
        authority = x509.load_pem_x509_certificate(router.issuer.pem)
        token = JoinToken.create(authority, "conveyor", ())
        async with router.channel(ANN) as channel:
            await IdentityClient(channel).create_token(
                token, "sidecar", namespace="", uses=9, lifetime_s=600
            )
        await asyncio.to_thread(self.token.write_text, str(token))

    def files(self) -> list[bytes]:
        names = ("certificate.pem", "key.pem")
        return [(one / name).read_bytes() for one in (self.own, self.workers[2]) for name in names]

    async def start(self, router: IssuingRouter) -> bool:
        """Run a sidecar's startup, and return whether the router then accepts it."""
        settings = SidecarSettings(cluster_endpoint=router.address, join=f"@{self.token}")
        security = await own_identity(settings, self.own, "etl", self.workers)
        assert security is not None
        async with LeaderChannel([router.address], security=security.routers) as channel:
            await Rejoin(settings, security.credentials, channel, self.workers).check()
            try:
                await SidecarClient(channel).links_are_open()
            except UnauthenticatedError:
                return False
            return True

    async def start_until_accepted(self, router: IssuingRouter) -> None:
        async def accepted() -> bool:
            with suppress(ControlError):
                return await self.start(router)
            return False

        await wait_until(accepted, "the sidecar to join", timeout_seconds=60)


@pytest.mark.long
async def test_a_revoked_sidecar_joins_only_with_a_new_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sidecar = Sidecar(tmp_path)
    async with issuing_router(tmp_path / "router") as router:
        await sidecar.give_token(router)
        assert await sidecar.start(router)
        original = sidecar.files()

        stale = JoinToken.create(Authority.create(time.time()).certificate, "conveyor", ())
        own_token = sidecar.token.read_text()
        sidecar.token.write_text(str(stale))
        assert await sidecar.start(router)
        sidecar.token.unlink()
        assert await sidecar.start(router)
        sidecar.token.write_text(own_token)

        async with router.channel(ANN) as channel:
            await IdentityClient(channel).revoke("sidecar", "etl", namespace="default", reason="")

        async def rejected() -> bool:
            return not await sidecar.start(router)

        await wait_until(rejected, "the revocation to take effect", timeout_seconds=60)
        await sidecar.give_token(router)

        async def told_to_wait() -> bool:
            with suppress(UnauthenticatedError):  # The router has not loaded the token yet.
                with pytest.raises(RefusedError, match="may join again in"):
                    await sidecar.start(router)
                return True
            return False

        await wait_until(told_to_wait, "the sidecar to ask", timeout_seconds=60)
        assert sidecar.files() == original

        for module in (authority_module, identity_service):  # Skip the wait of five minutes.
            monkeypatch.setattr(module, "SKEW_S", 0.0)
        await sidecar.start_until_accepted(router)
        assert not set(sidecar.files()) & set(original)


@pytest.mark.long
async def test_the_routers_reject_a_token_that_predates_the_revocation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sidecar = Sidecar(tmp_path)
    async with issuing_router(tmp_path / "router") as router:
        await sidecar.give_token(router)
        assert await sidecar.start(router)
        async with router.channel(ANN) as channel:
            await IdentityClient(channel).revoke("sidecar", "etl", namespace="default", reason="")
        # Pretend that the five minutes have passed.
        monkeypatch.setattr(identity_service, "SKEW_S", -60.0)

        async def rejected() -> bool:
            return not await sidecar.start(router)

        await wait_until(rejected, "the revocation to take effect", timeout_seconds=60)
        (sidecar.own / USED_TOKEN).unlink()  # Earlier releases did not write this file.
        with pytest.raises(RefusedError, match="revoked after this join token was created"):
            await sidecar.start(router)

        # A sidecar of any release sends this request once its certificate has expired.
        settings = SidecarSettings(cluster_endpoint=router.address, join=f"@{sidecar.token}")
        request = JoinRequest(request=request_for(new_key()), name="etl")
        with pytest.raises(RefusedError, match="revoked after this join token was created"):
            await request_certificate(settings, request)
        request.name = "another"
        assert (await request_certificate(settings, request)).certificate


@pytest.mark.long
async def test_a_token_of_a_new_authority_replaces_all_certificates_and_keys(
    tmp_path: Path,
) -> None:
    sidecar = Sidecar(tmp_path)
    async with issuing_router(tmp_path / "lost") as router:
        await sidecar.give_token(router)
        assert await sidecar.start(router)
    original = sidecar.files()
    async with issuing_router(tmp_path / "new") as router:
        await sidecar.give_token(router)

        await sidecar.start_until_accepted(router)
    assert not set(sidecar.files()) & set(original)
    assert (sidecar.workers[2] / "authorities.pem").read_bytes() == router.issuer.pem


@pytest.mark.long
async def test_a_pod_joins_again_when_its_config_map_has_the_new_authority(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def review(_: str) -> ServiceAccount:
        return ServiceAccount("default", "account", "pod", "uid")

    def for_pods(**values: Any) -> RouterSettings:
        return RouterSettings(**values | {"security": values["security"] | {"kubernetes": True}})

    monkeypatch.setattr(identity_service, "review", review)
    monkeypatch.setattr("harness.issuing_router.RouterSettings", for_pods)
    (tmp_path / "token").write_text("of the pod")
    pod = {"service_account_token": tmp_path / "token", "ca": tmp_path / "ca.crt"}
    for name in ("lost", "new"):
        async with issuing_router(tmp_path / name) as router:
            (tmp_path / "ca.crt").write_bytes(router.issuer.pem)
            settings = SidecarSettings(cluster_endpoint=router.address, security=pod)
            own = await own_identity(settings, tmp_path / "pod", sidecar_of_pod("default", "pod"))
            assert own is not None
            async with LeaderChannel([router.address], security=own.routers) as channel:
                await Rejoin(settings, own.credentials, channel, {}).check()
            assert own.credentials.newest().authorities_pem == router.issuer.pem
