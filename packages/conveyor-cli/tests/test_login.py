"""Access to a secured cluster with `conveyor login` and `conveyor revoke`."""

from __future__ import annotations

import asyncio
import getpass
import os
import time
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509
from harness.issuing_router import ANN, issuing_router

from conveyor_cli.main import cli
from conveyor_cli.processes import program
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role


def test_a_container_whose_user_has_no_name_has_an_operator(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python 3.13 raises a different error for this than earlier versions."""
    (folder := tmp_path / "identity").mkdir()
    authority = Authority.create(time.time())
    (folder / "authorities.pem").write_bytes(authority.pem)
    (folder / "authority-key.pem").write_bytes(authority.key_pem)
    Cluster("conveyor", ("router:50051",)).write(folder)
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path / "login"))
    for error in (KeyError, OSError):

        def nobody(error: type[Exception] = error) -> str:
            raise error("getpwuid(): uid not found: 65532")

        monkeypatch.setattr(getpass, "getuser", nobody)
        result = CliRunner().invoke(cli, ["login", "--data-dir", str(tmp_path)])
        assert result.output == "logged in as operator operator at router:50051\n"


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_whoever_shuts_an_operator_out_hears_of_the_tokens_that_he_has_made(
    tmp_path: Path,
) -> None:
    """The tokens could readmit the operator, or new sidecars may need them, so the user decides."""
    async with issuing_router(tmp_path / "router") as router:
        authority = x509.load_pem_x509_certificate(router.issuer.pem)
        made = {}
        for who in (ANN, Principal(Role.OPERATOR, "bob")):
            token = made[who.name] = JoinToken.create(authority, "conveyor", (router.address,))
            async with router.channel(who) as channel:
                await IdentityClient(channel).create_token(
                    token, "sidecar", namespace="", uses=9, lifetime_s=600
                )
        files, own = IdentityFiles.within(tmp_path / "ann"), router.issue(ANN)
        write_whole(files.key, own.key, private=True)
        write_whole(files.certificate, own.certificate)
        write_whole(files.authorities, router.issuer.pem)
        Cluster("conveyor", (router.address,)).write(tmp_path / "ann")
        revoking = await asyncio.create_subprocess_exec(
            *(program("conveyor"), "revoke", "operator", "bob"),
            env={**os.environ, "CONVEYOR_IDENTITY": str(tmp_path / "ann")},
            stdout=PIPE,
            stderr=PIPE,
        )
        said, warned = [text.decode() for text in await revoking.communicate()]
    assert said == "operator bob no longer has access\n", warned
    assert f"`conveyor token delete {made['bob'].token_id}`" in warned
    assert made["ann"].token_id not in warned
