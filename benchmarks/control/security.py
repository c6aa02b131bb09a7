"""A certificate authority for benchmark clusters."""

from __future__ import annotations

import time
from pathlib import Path

from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role, router_name

TRUST_DOMAIN = "conveyor"
OPERATOR = Principal(Role.OPERATOR, "bench")


class Certificates:
    """Issues certificates from a CA that the routers and the sidecar clients share.

    Args:
        folder: The CA's directory. The CA is created if it does not exist.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._authority_pem, self._key = folder / "ca.pem", folder / "ca-key.pem"
        if not self._key.exists():
            folder.mkdir(parents=True, exist_ok=True)
            made = Authority.create(time.time())
            write_whole(self._authority_pem, made.pem)
            write_whole(self._key, made.key_pem, private=True)
        self._authority = Authority.load(self._authority_pem.read_bytes(), self._key.read_bytes())

    @property
    def environment(self) -> dict[str, str]:
        """The router settings that require mutual TLS, even on loopback."""
        return {
            "CONVEYOR_SECURITY__CA": str(self._authority_pem),
            "CONVEYOR_SECURITY__CA_KEY": str(self._key),
        }

    def security(self, principal: Principal = OPERATOR) -> CallSecurity:
        """Return the credentials with which `principal` calls the routers."""
        presented = self._present(principal)
        return CallSecurity(router_name(TRUST_DOMAIN), lambda: presented)

    def log_in(self, routers: list[str]) -> dict[str, str]:
        """Create an identity for the CLI, and return the environment that selects it."""
        folder = self.files(OPERATOR).key.parent
        Cluster(TRUST_DOMAIN, tuple(routers)).write(folder)
        return {"CONVEYOR_IDENTITY": str(folder)}

    def files(self, principal: Principal) -> IdentityFiles:
        """Return a principal's certificate and key as files."""
        files = IdentityFiles.within(self.folder / principal.name)
        if not files.complete:
            presented = self._present(principal)
            write_whole(files.key, presented.key, private=True)
            write_whole(files.authorities, presented.authorities)
            write_whole(files.certificate, presented.chain)
        return files

    def _present(self, principal: Principal) -> Presented:
        key = new_key()
        issued = self._authority.issue(principal, key.public_key(), TRUST_DOMAIN, time.time())
        return Presented(self._authority.pem, key_pem(key), issued)
