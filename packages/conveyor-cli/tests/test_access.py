"""`conveyor access` and `conveyor revoke` against a secured router."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from click.testing import CliRunner, Result
from harness.issuing_router import ANN, IssuingRouter, issuing_router

from conveyor_cli.main import cli
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.identity.authority import new_key, request_for
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import RevokeResponse
from conveyor_operations.identity import login

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


@pytest_asyncio.fixture
async def router(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[IssuingRouter]:
    """A router that has seen the sidecar shop/etl."""
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path / "login"))
    async with issuing_router(tmp_path / "router") as running:
        async with running.channel(Principal(Role.SIDECAR, "etl", "shop")) as channel:
            await IdentityClient(channel).renew(request_for(new_key()))
        yield running
    login.cache_clear()


def log_in(router: IssuingRouter, directory: Path, who: Principal) -> None:
    files, issued = IdentityFiles.within(directory), router.issue(who)
    write_whole(files.key, issued.key, private=True)
    write_whole(files.certificate, issued.certificate)
    write_whole(files.authorities, router.issuer.pem)
    Cluster("conveyor", (router.address,)).write(directory)
    login.cache_clear()


async def conveyor(command: str, exit_code: int = 0) -> Result:
    result = await asyncio.to_thread(CliRunner().invoke, cli, command.split())
    assert result.exit_code == exit_code, result.output
    return result


@pytest.mark.long
async def test_revoke_succeeds_only_for_an_identity_that_access_lists(
    router: IssuingRouter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    login.cache_clear()
    assert "not logged in" in (await conveyor("access", 1)).output
    log_in(router, tmp_path / "login", ANN)
    wrong = await conveyor("revoke sidecar etl", 3)
    assert "has access as sidecar etl of namespace shop" in wrong.output
    assert "no longer has access" not in wrong.output
    await conveyor("revoke sidecar shop/etl -n bank", 2)
    assert "no revoked identities" in (await conveyor("access --revoked")).output

    log_in(router, tmp_path / "login", Principal(Role.OPERATOR, "bob", "shop"))
    done = await conveyor("revoke sidecar etl --reason stolen")
    assert done.output == "sidecar etl of namespace shop no longer has access\n"

    log_in(router, tmp_path / "login", ANN)
    assert "was already revoked" in (await conveyor("revoke sidecar shop/etl")).output
    items = json.loads((await conveyor("access -o json")).output)["items"]
    assert [(one["role"], one["name"], one["namespace"], one["status"]) for one in items] == [
        ("operator", "ann", "", "active"),
        ("operator", "bob", "shop", "active"),
        ("router", "1", "", "active"),
        ("sidecar", "etl", "shop", "revoked"),
    ]
    header, row = (await conveyor("access --revoked")).output.splitlines()
    assert header.split() == ["ROLE", "NAME", "NAMESPACE", "STATUS", "EXPIRES-IN", "REASON"]
    assert row.split()[:4] == ["sidecar", "etl", "shop", "revoked"]
    forced = json.loads((await conveyor("revoke reader eve --force -o json")).output)
    assert (forced["revoked"], forced["already_revoked"]) == ([], False)

    async def earlier_release(*_: object, **__: object) -> RevokeResponse:
        return RevokeResponse()

    monkeypatch.setattr(IdentityClient, "revoke", earlier_release)
    unconfirmed = await conveyor("revoke reader nobody", 5)
    assert "earlier release" in unconfirmed.output
    assert "no longer has access" not in unconfirmed.output
