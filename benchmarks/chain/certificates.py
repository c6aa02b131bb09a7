"""Certificates for both ends of an encrypted hop.

Sidecars and proxies get the same kind, so they pay the same cryptographic cost: mutual TLS 1.3 with
P-256.
"""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Mapping

from control.security import TRUST_DOMAIN, Certificates

from conveyor_grpc.identity.files import IdentityFiles
from conveyor_grpc.identity.principals import Principal, Role, sidecar_name

SERVER_NAME = sidecar_name(TRUST_DOMAIN)
"""A DNS name that the certificate of every sidecar has."""
_SIOCGIFADDR = 0x8915


class SidecarCertificates(Certificates):
    """Certificates for sidecars on a network, and for the proxies that replace them."""

    def settings(self, name: str, address: str) -> Mapping[str, str]:
        """Return the environment of a sidecar that other machines reach at an address."""
        files = self.sidecar(name)
        return {
            "LISTEN_HOST": address,
            "CONVEYOR_SECURITY__CA": str(files.authorities),
            "CONVEYOR_SECURITY__CERTIFICATE": str(files.certificate),
            "CONVEYOR_SECURITY__KEY": str(files.key),
        }

    def sidecar(self, name: str) -> IdentityFiles:
        """Return the identity files of a sidecar or proxy."""
        return self.files(Principal(Role.SIDECAR, name, "default"))


def network_address() -> str:
    """Return a non-loopback address of this machine.

    Traffic to it stays on the machine, but sidecars encrypt it, which they never do on loopback.

    Raises:
        LookupError: The machine has no such address.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            asked = struct.pack("256s", name.encode())
            try:
                answer = fcntl.ioctl(probe, _SIOCGIFADDR, asked)
            except OSError:  # The interface has no address.
                continue
            address = socket.inet_ntoa(answer[20:24])
            if not address.startswith("127."):
                return address
    raise LookupError("this machine has only a loopback address")
