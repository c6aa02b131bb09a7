"""A router process on loopback that requires mutual TLS.

The test holds the CA, so `as_caller` can return credentials for any principal. Tests can observe
the router's memory and log. For an in-process router, see `issuing_router`.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from conveyor_cli.processes import program, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from harness.obedient_nodes import free_addresses

TRUST_DOMAIN = "conveyor"


def credentials_of(folder: Path, authority: Authority, principal: Principal) -> Credentials:
    """Issue a certificate for a principal, and write its files to `folder`."""
    files, key = IdentityFiles.within(folder), new_key()
    issued = authority.issue(principal, key.public_key(), TRUST_DOMAIN, time.time())
    write_whole(files.key, key_pem(key), private=True)
    write_whole(files.authorities, authority.pem)
    write_whole(files.certificate, issued)
    return Credentials(files, TRUST_DOMAIN)


class SecuredRouter:
    """A running single-node router.

    Attributes:
        address: The client address, `127.0.0.1:port`.
        process: The router process.
        log: The log file.
    """

    def __init__(
        self, folder: Path, address: str, process: subprocess.Popen[bytes], authority: Authority
    ) -> None:
        self.address = address
        self.process = process
        self.log = folder / "router.log"
        self._folder = folder
        self._authority = authority

    def credentials(self, principal: Principal) -> Credentials:
        """Return a principal's certificate and key."""
        return credentials_of(
            self._folder / principal.path.strip("/").replace("/", "-"), self._authority, principal
        )

    def as_caller(self, principal: Principal) -> CallSecurity:
        """Return a principal's call credentials."""
        return CallSecurity.to_routers(self.credentials(principal))

    def channel(self, principal: Principal) -> LeaderChannel:
        """Return a channel authenticated as a principal."""
        return LeaderChannel([self.address], security=self.as_caller(principal))

    @property
    def memory_bytes(self) -> int:
        """The resident memory of the process that serves clients."""
        return self._bytes("VmRSS:")

    @property
    def peak_bytes(self) -> int:
        """The peak resident memory since `forget_peak`."""
        return self._bytes("VmHWM:")

    def forget_peak(self) -> None:
        """Reset the peak to the current memory use."""
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def _bytes(self, figure: str) -> int:
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith(figure):
                return int(line.split()[1]) * 1024
        raise AssertionError("the router has ended")


@asynccontextmanager
async def secured_router(
    folder: Path, environment: Mapping[str, str] | None = None
) -> AsyncIterator[SecuredRouter]:
    """Start a router with a test CA, and yield it once it is the leader."""
    authority = Authority.create(time.time())
    write_whole(folder / "ca.pem", authority.pem)
    write_whole(folder / "ca-key.pem", authority.key_pem, private=True)
    address, raft_address = free_addresses(2)
    command = [program("conveyor-router"), "--node-id", "1", "--listen-addr", address]
    command += ["--raft-addr", raft_address, "--data-dir", str(folder / "data")]
    with (folder / "router.log").open("wb") as log:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env={
                **{name: text for name, text in os.environ.items() if "CONVEYOR" not in name},
                "CONVEYOR_SECURITY__CA": str(folder / "ca.pem"),
                "CONVEYOR_SECURITY__CA_KEY": str(folder / "ca-key.pem"),
                **(environment or {}),
            },
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    router = SecuredRouter(folder, address, process, authority)
    try:
        async with router.channel(Principal(Role.READER, "start")) as channel:
            admin = RouterAdminClient(channel, timeout_s=1)

            async def leads() -> bool:
                assert process.poll() is None, router.log.read_text()
                with contextlib.suppress(ControlError):
                    await admin.list("Pipeline")
                    return True
                return False

            await wait_until(leads, "the router to lead")
        yield router
    finally:
        process.terminate()
        try:
            process.wait(30)
        finally:
            process.kill()
