"""`conveyor doctor` on a secured cluster of real processes with several problems."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import time
from pathlib import Path

import pytest
from harness import wall_clock
from harness.secured_router import TRUST_DOMAIN, credentials_of
from harness.small_disk import small_disk
from harness.wall_clock import WallClock

from conveyor_cli.processes import LocalCluster, free_ports, program
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.identity.authority import Authority, load_key
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.files import Cluster, write_whole
from conveyor_grpc.identity.principals import Principal, Role

HOUR_S, DAY_S = 3_600, 86_400


def certificate(folder: Path, authority: Authority, name: str, age_s: float) -> dict[str, str]:
    """Return the variables of a sidecar whose certificate was issued some time ago."""
    principal = Principal(Role.SIDECAR, name, "default")
    files = credentials_of(folder / f"{name}-files", authority, principal).files
    key = load_key(files.key.read_bytes()).public_key()
    write_whole(
        files.certificate, authority.issue(principal, key, TRUST_DOMAIN, time.time() - age_s)
    )
    return {
        "CONVEYOR_SECURITY__CERTIFICATE": str(files.certificate),
        "CONVEYOR_SECURITY__KEY": str(files.key),
        "CONVEYOR_SECURITY__CA": str(files.authorities),
    }


async def told(login: Path, wanted: dict[str, str], gone: tuple[str, ...] = ()) -> int:
    """Repeat `doctor` until it reports `wanted` and none of `gone`; return its exit code."""
    until_s = time.monotonic() + 90
    while True:
        done = await asyncio.to_thread(
            subprocess.run,
            [program("conveyor"), "doctor", "-o", "json"],
            env={**os.environ, "CONVEYOR_IDENTITY": str(login)},
            capture_output=True,
            text=True,
            check=False,
        )
        found = json.loads(done.stdout or "{}").get("findings", [])
        assert all(one["do"] for one in found)
        if not any(words in done.stdout for words in gone) and all(
            [one["about"] for one in found if words in one["what"]] == [about]
            for words, about in wanted.items()
        ):
            return done.returncode
        assert time.monotonic() < until_s, done.stdout + done.stderr
        await asyncio.sleep(0.5)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(400)
async def test_what_is_wrong_is_named_until_it_is_fixed(tmp_path: Path) -> None:
    """Each problem is reported until it is fixed, also after a leader change."""
    library = wall_clock.build(tmp_path)
    if isinstance(library, str):
        pytest.skip(library)
    clock = WallClock(library, tmp_path / "clock")
    clock.shift(100)
    authority = Authority.create(time.time() - 3_620 * DAY_S)
    write_whole(tmp_path / "ca.pem", authority.pem)
    write_whole(tmp_path / "ca-key.pem", authority.key_pem, private=True)
    secured = {
        "CONVEYOR_SECURITY__CA": str(tmp_path / "ca.pem"),
        "CONVEYOR_SECURITY__CA_KEY": str(tmp_path / "ca-key.pem"),
    }
    with (
        small_disk(tmp_path / "disk") as disk,
        LocalCluster(tmp_path, {"HEARTBEAT_INTERVAL_SECS": "0.3"}) as cluster,
    ):
        routers = cluster.add_routers(3, environment=secured)
        routers[2].environment = {**routers[2].environment, "CONVEYOR_BACKUP__KEEP": "7"}
        ill = {
            **certificate(tmp_path, authority, "ill", 62 * HOUR_S),
            **clock.environment,
            "CONVEYOR_DATA_DIR": str(disk.path / "data"),
            "CONVEYOR_DATA_PLANE__MAX_MESSAGE_SIZE": "1048576",
        }
        first, second, unused = free_ports(3)
        cluster.add_sidecar("ill", first, [unused], ill)
        cluster.add_sidecar("well", second, [unused], certificate(tmp_path, authority, "well", 0))
        cluster.start()
        login = tmp_path / "login"
        ann = credentials_of(login, authority, Principal(Role.OPERATOR, "ann"))
        Cluster(TRUST_DOMAIN, tuple(cluster.router_addresses)).write(login)

        settings = {
            "max_message_size is 1048576 on sidecar ill": "the sidecars of namespace default"
        }
        authority_ends = "the certificate authority expires in 30.0 days"
        lasting = {
            authority_ends: "router 1, router 2, router 3, sidecar ill, sidecar well",
            "backup.keep is 7 on router 3; 50 on router 1, router 2": "the routers",
            **settings,
        }
        fixed = {"s ahead of that of router": "sidecar ill", "expires in 10 hours": "sidecar ill"}
        assert await told(login, lasting | fixed | {"has 0.0 GiB left": "sidecar ill"}) == 1
        disk.fill()
        await told(login, {"its disk is full": "sidecar ill"})

        eve = credentials_of(tmp_path / "eve", authority, Principal(Role.READER, "eve", "default"))
        for who, is_told in ((eve, False), (ann, True)):
            security = CallSecurity.to_routers(who)
            async with LeaderChannel(cluster.router_addresses, security=security) as channel:
                status = await RouterAdminClient(channel).cluster_status()
            assert bool(status.settings) is is_told
        leader = routers[status.leader_id - 1]
        leader.kill()
        await told(login, fixed | settings | {"does not respond": f"router {status.leader_id}"})

        leader.start()
        disk.clear()
        clock.shift(0)
        certificate(tmp_path, authority, "ill", 0)
        assert await told(login, lasting, (*fixed, "disk is full", "does not respond")) == 0
