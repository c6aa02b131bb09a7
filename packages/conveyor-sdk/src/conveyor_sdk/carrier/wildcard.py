"""Listens on all IPv4 and IPv6 addresses when either wildcard address is given.

gRPC does that automatically, but asyncio omits one family. A process could otherwise be reachable
for calls but not for streams or probes.
"""

from __future__ import annotations

import socket

WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound


def wildcard_socket(host: str, port: int) -> socket.socket | None:
    """Return a dual-stack listening socket if `host` is a wildcard and that is supported.

    Raises:
        OSError: The port is in use.
    """
    if host not in WILDCARDS or not socket.has_dualstack_ipv6():
        return None
    return socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
