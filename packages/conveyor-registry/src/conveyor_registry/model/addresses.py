"""Check whether an address is safe to register for other processes to connect to.

Sidecars connect to the addresses that other sidecars and manifests provide. Permission to register
an address must not let a client direct sidecars to local sockets, to a cloud metadata service, or
to a gRPC resolver that fetches addresses from elsewhere.

The check is purely textual: it resolves no names and opens no connections. A sidecar that resolves
a service's name repeats the check for each resulting address. Loopback is allowed, because entire
clusters run on it. Addresses must be in canonical form, so an IPv4 address must be four decimal
numbers.
"""

import ipaddress
import re
from functools import lru_cache

from conveyor_registry.model.names import split_endpoint

SCHEMES = frozenset(
    {"dns", "google-c2p", "google-c2p-experimental", "ipv4", "ipv6", "passthrough", "unix"}
    | {"unix-abstract", "vsock", "xds"}
)
"""Host names that gRPC would interpret as a resolver scheme."""
METADATA_NAMES = frozenset({"instance-data", "metadata", "metadata.google.internal"})
METADATA_ADDRESSES = frozenset(
    map(ipaddress.ip_address, ("100.100.100.200", "192.0.0.192", "fd00:ec2::254"))
)
"""Cloud metadata services. Most others use 169.254.169.254, which is link-local."""

_EVERYBODY = ipaddress.IPv4Address("255.255.255.255")
_SOCKET = re.compile(r"unix:(/(?!\.{1,2}(/|$))[A-Za-z0-9._-]+){1,16}")
_NUMBER = re.compile(r"[0-9]+|0[xX][0-9A-Fa-f]*")


def check_address(text: str, *, beside: bool = False) -> None:
    """Check that an address may be registered.

    Args:
        text: The address, as `host:port`.
        beside: Whether only the sidecar on the same machine connects to the address. If so,
            `unix:/path` is also allowed.

    Raises:
        ValueError: The address is not allowed. The message gives the reason.
    """
    if beside and text.startswith("unix:/"):
        if _SOCKET.fullmatch(text):
            return
        raise ValueError(
            f"{text[:300]!r} is not a valid socket path: use only letters, digits, '.', '_' and "
            "'-' between slashes, and no '..'"
        )
    host, port = split_endpoint(text.replace(".:", ":"))  # A DNS name may end with the root dot.
    if not port:
        raise ValueError(f"{text!r} needs a port other than 0")
    if reason := reason_against(host.lower()):
        raise ValueError(f"{text!r} cannot be registered: {reason}")


@lru_cache(maxsize=4_096)
def reason_against(host: str) -> str:
    """Return why a lower-case host name or IP address is forbidden, or `""` if allowed."""
    if host in SCHEMES:
        return f"gRPC interprets {host!r} as a resolver scheme, not as a host name"
    if host in METADATA_NAMES:
        return (
            f"{host!r} is the name of a cloud metadata service; for your own service, use its "
            f"fully qualified name, such as {host.partition('.')[0]}.default.svc"
        )
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        if _NUMBER.fullmatch(host.rpartition(".")[2]):
            return "an IPv4 address must be four decimal numbers, such as 10.0.0.7"
        return ""
    if isinstance(address, ipaddress.IPv6Address) and (
        address.ipv4_mapped or address.sixtofour or address.teredo
    ):
        return "it embeds an IPv4 address; use that address instead"
    if address in METADATA_ADDRESSES:
        return "it is the address of a cloud metadata service"
    if address.is_link_local:
        return "it is link-local, and cloud metadata services use that range"
    if address.is_unspecified or address.is_multicast or address == _EVERYBODY:
        return "it does not identify a single host"
    return ""
